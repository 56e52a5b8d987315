"""The service on a real Ray Serve: the proxy's port takes jobs with a token, and Ray Jobs runs them."""

from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from pipelines.service.auth.tokens import TokenStore
from pipelines.service.client import Client, ServiceError
from pipelines.spec import parse_spec
from tests.media import film
from tests.pipelines.service.service_rig import free_port, reached

pytestmark = [pytest.mark.xdist_group("ray"), pytest.mark.usefixtures("ray_cluster"), pytest.mark.timeout(900)]


@pytest.fixture
def address(tmp_path: Path) -> Iterator[str]:
    """Of the service, on the datasets in `data` and the films in `films`, with the tokens in `tokens.json`."""
    from ray import serve

    from pipelines.service.on_ray_serve import Arguments, build

    port = free_port()
    arguments = {"datasets": str(tmp_path / "data"), "inputs": [str(tmp_path / "films")], "installed": True}
    serve.start(proxy_location="HeadOnly", http_options={"host": "127.0.0.1", "port": port})
    try:
        serve.run(build(Arguments(**arguments, tokens=tmp_path / "tokens.json")), name="clipmill")  # type: ignore[arg-type]
        yield f"http://127.0.0.1:{port}"
    finally:
        serve.shutdown()


@pytest.fixture
def token(tmp_path: Path) -> str:
    return TokenStore(tmp_path / "tokens.json").make("ann", "submit")


@pytest.mark.long
def test_a_job_over_http_with_a_token(
    token: str, address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "films").mkdir()
    (tmp_path / "films" / "bikes.mp4").write_bytes(film("bikes.mp4").read_bytes())
    assert httpx.get(f"{address}/api/health").status_code == 200
    assert httpx.get(f"{address}/api/jobs").status_code == 401
    with pytest.raises(ServiceError, match="a token is needed"):
        Client(address).jobs()
    monkeypatch.setenv("CLIPMILL_TOKEN", token)
    client = Client(address)
    data = {"input": {"uris": [str(tmp_path / "films")]}, "output": "one", "scores": {"text": "off"}}
    assert client.submit(parse_spec(data | {"clips": {"min": "1 s", "max": "4 s"}}, "test")) == "one"
    assert [job["id"] for job in client.jobs()] == ["one"]
    reached(client, "one", ("running",))
    client.cancel("one")
    assert "curate - --address auto" in "".join(client.follow("one")), "until the job has ended, with its clipmill"
    assert (reached(client, "one"), client.job("one")["owner"]) == ("cancelled", "ann")
    page = httpx.get(f"{address}/d/one", headers={"Authorization": f"Bearer {token}"}, timeout=60)
    assert (page.status_code, "nicegui" in page.text.lower()) == (200, True), "the dashboard is mounted"


def test_without_a_token_it_does_not_start(tmp_path: Path) -> None:
    from pipelines.service.on_ray_serve import Arguments, _service

    arguments = Arguments(datasets=str(tmp_path / "data"), tokens=tmp_path / "tokens.json")
    with pytest.raises(RuntimeError, match=r"a token is needed in .*: clipmill token make NAME --role admin"):
        _service(arguments)
