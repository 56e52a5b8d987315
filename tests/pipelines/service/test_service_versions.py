"""A client works with an older service, or says that the versions differ."""

import json
from pathlib import Path

import httpx
import pytest

from curation.version import __version__
from pipelines.commands.curate import resolve
from pipelines.service.client import Client, ServiceError
from pipelines.spec import parse_spec
from tests.pipelines.service.stepped_service import LOCAL, Service


def older_service(sent: list[dict]) -> Client:
    """It answers as 0.7 does, which has no `shards.quality` and does not say its version."""

    def answer(request: httpx.Request) -> httpx.Response:
        if request.url.path == "/api/health":
            return httpx.Response(200, json={"service": "up", "ray": "up", "message": None})
        sent.append(json.loads(request.content))
        if "quality" in sent[-1].get("shards", {}):
            return httpx.Response(422, json={"detail": "spec: shards.quality: unknown key"})
        return httpx.Response(201, json={"id": "corpus"})

    return Client(LOCAL, httpx.Client(base_url=LOCAL, transport=httpx.MockTransport(answer)))


def test_only_what_the_user_has_set_is_sent(tmp_path: Path) -> None:
    sent: list[dict] = []
    assert older_service(sent).submit(resolve(str(tmp_path), "corpus", ("shards.clips=1000",))) == "corpus"
    assert sent == [{"input": {"uris": [str(tmp_path)]}, "output": "corpus", "shards": {"clips": 1000}}]


@pytest.mark.parametrize(
    "changes",
    [
        ("scores.text=off", "clips.min=1s", "resources.source_actors=[2, 4]", "input.columns=null"),
        ("decision.preset=clean", "decision.overlays=mask", "on_error=keep", "input.partition=1/2"),
        ("decision.preset=paper", "models.profile=paper", "models.roles.flow=off", "resources.flow.gpus=0.5"),
        ("models.chat={base_url: 'http://127.0.0.1:1/v1', model: m}", "models.roles.caption_short=chat"),
    ],
)
def test_what_is_sent_means_the_same_job(tmp_path: Path, changes: tuple[str, ...]) -> None:
    sent: list[dict] = []
    spec = resolve(str(tmp_path), "corpus", changes)
    older_service(sent).submit(spec)
    assert parse_spec(sent[0], "sent").model_dump() == spec.model_dump()


def test_a_refusal_names_both_versions_only_if_they_differ(tmp_path: Path, service: Service) -> None:
    with pytest.raises(ServiceError, match=f"unknown key .this client is Clipmill {__version__}, .* is 0.8 or older"):
        older_service([]).submit(resolve(str(tmp_path), "corpus", ("shards.quality=compact",)))
    with pytest.raises(ServiceError, match="is not a name") as refusal:
        Client(LOCAL, service.http).submit(resolve(str(tmp_path / "films"), "a b"))
    assert "Clipmill" not in str(refusal.value)
