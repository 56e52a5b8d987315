"""Who is let in: tokens and roles, sessions of browsers, other sites' pages, and what is kept of a token."""

import errno
import hashlib
import os
import re
import stat
from datetime import UTC, datetime, timedelta
from functools import partial
from html import unescape
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from fastapi import FastAPI
from starlette.testclient import TestClient
from starlette.websockets import WebSocket, WebSocketDisconnect

from curation.fetch.input_policy import InputPolicy
from pipelines.commands.main import main
from pipelines.service.app import create_app
from pipelines.service.auth.tokens import TokenStore
from pipelines.service.jobs.manager import Jobs
from tests.pipelines.fake_ray import FakeRay

pytestmark = pytest.mark.quick
HERE = "https://clips.example"


@pytest.fixture
def store(tmp_path: Path) -> TokenStore:
    return TokenStore(tmp_path / "config" / "tokens.json")


@pytest.fixture
def http(tmp_path: Path, store: TokenStore) -> TestClient:
    (tmp_path / "films").mkdir()
    jobs = Jobs(str(tmp_path / "data"), FakeRay(), InputPolicy.of([str(tmp_path / "films")]))
    app = create_app(jobs, store, dashboard=False, https=True)

    @app.websocket("/socket")
    async def socket(ws: WebSocket) -> None:
        await ws.accept()
        await ws.send_text(ws.scope["principal"].name)
        async for text in ws.iter_text():
            await ws.send_text(text)

    return TestClient(app, base_url=HERE, follow_redirects=False)


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


def spec(tmp_path: Path, output: str) -> dict[str, object]:
    return {"input": {"uris": [str(tmp_path / "films")]}, "output": output, "scores": {"text": "off"}}


def test_nothing_but_health_and_login_is_open(http: TestClient, store: TokenStore) -> None:
    assert http.get("/api/health").status_code == 200
    assert http.get("/login").status_code == 200
    for method, path in [("GET", "/api/jobs"), ("GET", "/api/openapi.json"), ("GET", "/jobs"), ("POST", "/api/jobs"),
                         ("GET", "/d/x"), ("GET", "/service/jobs.js"), ("GET", "/nothing")]:  # fmt: skip
        answer = http.request(method, path)
        assert answer.status_code == 401, path
        assert answer.headers["www-authenticate"] == "Bearer"
    page = http.get("/d/films", headers={"Accept": "text/html"})
    assert (page.status_code, page.headers["location"]) == (303, "/login?next=/d/films")


def test_each_role_may_do_its_part(http: TestClient, store: TokenStore, tmp_path: Path) -> None:
    tokens = {name: store.make(name, role) for name, role in
              [("rita", "read"), ("ann", "submit"), ("bob", "submit"), ("root", "admin")]}  # type: ignore[arg-type]  # fmt: skip

    def ask(who: str, method: str, path: str, **body: object) -> int:
        return http.request(method, path, headers=bearer(tokens[who]), **body).status_code  # type: ignore[arg-type]

    assert ask("rita", "POST", "/api/jobs", json=spec(tmp_path, "x")) == 403
    assert ask("ann", "POST", "/api/jobs", json=spec(tmp_path, "films")) == 201
    assert ask("rita", "GET", "/api/jobs/films") == 200
    assert ask("rita", "POST", "/api/jobs/films/cancel") == 403
    answer = http.post("/api/jobs/films/cancel", headers=bearer(tokens["bob"]))
    assert (answer.status_code, answer.json()["detail"]) == (403, "films is ann's; only they or an admin may do that")
    assert ask("ann", "POST", "/api/jobs/films/cancel") == 200
    assert ask("bob", "DELETE", "/api/jobs/films") == 403
    assert ask("root", "DELETE", "/api/jobs/films") == 204


def test_a_wrong_revoked_or_expired_token_is_refused(http: TestClient, store: TokenStore) -> None:
    token = store.make("ann", "submit")
    assert http.get("/api/jobs", headers=bearer(token)).status_code == 200
    store.revoke("ann")
    for each in (token, "cm_wrong", "", "é"):
        answer = http.get("/api/jobs", headers={"Authorization": f"Bearer {each}".encode()})
        assert (answer.status_code, answer.json()["detail"]) == (401, "the token is wrong, has expired or was revoked")
    assert http.get("/api/jobs", headers={"Authorization": f"Basic {token}"}).status_code == 401
    brief = store.make("brief", "read", days=1e-9)
    assert http.get("/api/jobs", headers=bearer(brief)).status_code == 401
    assert [each.expired for each in store.tokens()] == [True]


def test_many_failures_are_slowed_down_and_lock_nobody_out(http: TestClient, store: TokenStore) -> None:
    token = store.make("ann", "read")
    codes = [http.get("/api/jobs", headers=bearer(f"guess{k}")).status_code for k in range(12)]
    assert codes == [401] * 10 + [429] * 2
    answer = http.get("/api/jobs", headers=bearer("guess"))
    assert 1 <= int(answer.headers["retry-after"]) <= 61
    assert http.post("/login", content="token=guess").status_code == 429
    assert http.get("/api/jobs", headers=bearer(token)).status_code == 200


def test_a_browser_logs_in_and_out(http: TestClient, store: TokenStore, tmp_path: Path) -> None:
    token = store.make("ann", "submit")
    wrong = http.post("/login", data={"token": "cm_wrong"}, headers={"Origin": HERE})
    assert wrong.status_code == 401
    assert "This token is wrong" in wrong.text
    answer = http.post("/login", data={"token": token, "next": "/d/films"}, headers={"Origin": HERE})
    assert (answer.status_code, answer.headers["location"]) == (303, "/d/films")
    cookie = answer.headers["set-cookie"].lower()
    assert all(word in cookie for word in ("httponly", "secure", "samesite=strict"))
    assert token not in str(answer.headers)
    assert "ann (submit)" in http.get("/jobs").text
    assert http.post("/api/jobs", json=spec(tmp_path, "x"), headers={"Origin": HERE}).status_code == 201
    old = dict(http.cookies)
    assert http.post("/logout", headers={"Origin": HERE}).status_code == 303
    assert http.get("/jobs").status_code == 401
    http.cookies.update(old)
    assert http.get("/jobs").status_code == 401, "the session has ended on the server"
    http.cookies.clear()
    http.post("/login", data={"token": token}, headers={"Origin": HERE})
    assert http.get("/jobs").status_code == 200
    store.revoke("ann")
    assert http.get("/jobs").status_code == 401, "a session ends with its token"


def test_sessions_outlast_the_service_and_end_one_by_one(store: TokenStore) -> None:
    token = store.make("ann", "read")
    ended, old, kept = (store.open_session(token) for _ in range(3))
    store.end_session(ended)
    os.utime(next(store.path.parent.glob(f"*/{hashlib.sha256(old.encode()).hexdigest()}")), (0, 0))
    restarted = TokenStore(store.path)
    assert [bool(restarted.who_by_session(each)) for each in (ended, old, kept)] == [False, False, True]


def test_sessions_need_no_writable_folder_of_tokens(store: TokenStore, monkeypatch: pytest.MonkeyPatch) -> None:
    token = store.make("ann", "read")
    monkeypatch.setattr(Path, "mkdir", Mock(side_effect=OSError(errno.EROFS, "Read-only file system")))
    cookie = store.open_session(token)
    assert store.who_by_session(cookie).name == "ann"
    store.end_session(cookie)
    assert store.who_by_session(cookie) is None


def test_a_link_keeps_its_query_through_the_login(http: TestClient, store: TokenStore) -> None:
    link = f"/d/my%20films/browse?q=a%26b+%C3%A4&rules={'x' * 2000}"
    form = http.get(link, headers={"Accept": "text/html"}, follow_redirects=True).text
    fields = {"token": store.make("ann", "read"), "next": unescape(re.search(r'name="next" value="(.*)"', form)[1])}
    assert http.post("/login", data=fields, headers={"Origin": HERE}).headers["location"] == link


@pytest.mark.parametrize(
    "where", ["//evil.example", "https://evil.example", "/\\evil.example", "javascript:x", "/a\nb"]
)
def test_a_login_leads_to_this_service_only(http: TestClient, store: TokenStore, where: str) -> None:
    answer = http.post("/login", data={"token": store.make("ann", "read"), "next": where}, headers={"Origin": HERE})
    assert answer.headers["location"] == "/jobs"


@pytest.mark.parametrize(
    "headers", [{"Origin": "https://evil.example"}, {"Origin": "null"}, {"Sec-Fetch-Site": "cross-site"}, {}]
)
def test_another_sites_page_cannot_use_the_session(
    http: TestClient, store: TokenStore, headers: dict[str, str]
) -> None:
    http.post("/login", data={"token": store.make("ann", "admin")}, headers={"Origin": HERE})
    answer = http.post("/api/jobs/x/cancel", headers=headers)
    assert (answer.status_code, answer.json()["detail"]) == (403, "the request comes from another site's page")
    if headers:
        with pytest.raises(WebSocketDisconnect), http.websocket_connect("/socket", headers=headers):
            pass


def test_a_socket_needs_a_session_and_ends_with_it(http: TestClient, store: TokenStore) -> None:
    with pytest.raises(WebSocketDisconnect), http.websocket_connect("/socket"):
        pass
    http.post("/login", data={"token": store.make("ann", "read")}, headers={"Origin": HERE})
    cookies = "; ".join(f"{name}={value}" for name, value in http.cookies.items())  # of https: wss sends it, ws not
    here = {"Origin": "https://testserver", "Host": "testserver"}  # where starlette's client says it connects to
    with http.websocket_connect("/socket", headers={**here, "Cookie": cookies}) as socket:
        assert socket.receive_text() == "ann"
        socket.send_text("save")
        assert socket.receive_text() == "save"
        http.post("/logout", headers={"Origin": HERE})
        socket.send_text("save")
        with pytest.raises(WebSocketDisconnect):
            socket.receive_text()


def test_on_this_machine_no_token_is_needed_but_other_sites_stay_out(tmp_path: Path) -> None:
    jobs = Jobs(str(tmp_path / "data"), FakeRay(), InputPolicy())
    http = TestClient(create_app(jobs, None, dashboard=False), base_url="http://localhost:8080")
    assert http.get("/api/jobs").status_code == 200
    assert http.post("/api/jobs/x/cancel").status_code == 404
    for origin in ("https://evil.example", "http://localhost:9999", "null"):
        assert http.post("/api/jobs/x/cancel", headers={"Origin": origin}).status_code == 403
    assert http.get("/api/jobs", headers={"Host": "evil.example"}).status_code == 400


def test_the_command_makes_lists_and_revokes_tokens(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CLIPMILL_TOKENS", str(tmp_path / "t" / "tokens.json"))

    def run(*arguments: str) -> str:
        return CliRunner().invoke(main, ["token", *arguments]).output

    token = run("make", "ann", "--role", "admin", "--days", "90").strip()
    assert re.fullmatch(r"cm_[\w-]{43}", token)
    kept = (tmp_path / "t" / "tokens.json").read_text()
    assert token not in kept
    assert token[3:] not in kept
    assert stat.S_IMODE((tmp_path / "t" / "tokens.json").stat().st_mode) == 0o600
    until = datetime.fromisoformat(run("list").split()[-1])
    assert timedelta(days=89) < until - datetime.now(UTC) < timedelta(days=91)
    assert run("make", "ann") == (
        "clipmill: there is a token called ann already; revoke it first, or choose another name\n"
    )
    assert run("revoke", "ann") == "revoked ann\n"
    assert run("revoke", "ann") == "clipmill: no token is called ann\n"
    assert "is not a name" in run("make", "../x")


def test_an_open_address_without_tokens_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CLIPMILL_TOKENS", str(tmp_path / "tokens.json"))
    for host in ("0.0.0.0", "::", "192.0.2.1"):
        result = CliRunner().invoke(main, ["serve", str(tmp_path / "data"), "--host", host])
        assert (result.exit_code, result.output.count("\n")) == (2, 1)
        assert "a token is needed: clipmill token make" in result.output
    TokenStore(tmp_path / "tokens.json").make("old", "admin", days=1e-9)
    assert CliRunner().invoke(main, ["serve", str(tmp_path / "data"), "--host", "0.0.0.0"]).exit_code == 2
    (tmp_path / "tokens.json").write_text("[]")
    assert "not a file of tokens" in CliRunner().invoke(main, ["token", "list"]).output


def test_the_token_of_a_ray_of_ours_is_ours_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from curation.cluster.connection import make_token

    monkeypatch.setenv("RAY_AUTH_TOKEN_PATH", str(tmp_path / "ray" / "auth_token"))
    path = make_token()
    text = path.read_text()
    assert len(text) == 64
    path.chmod(0o644)  # as Ray itself leaves it
    assert make_token().read_text() == text
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def served(store: TokenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *options: str) -> TestClient:
    """The application that `clipmill serve` runs on loopback with these options."""
    apps = []
    monkeypatch.setenv("CLIPMILL_TOKENS", str(store.path))
    monkeypatch.setattr("uvicorn.run", lambda app, **_: apps.append(app))
    monkeypatch.setattr("curation.dataset.telemetry.log_to_stderr", lambda: None)
    monkeypatch.setattr("pipelines.job.cluster.ray_jobs.RayJobs", lambda address: FakeRay())
    monkeypatch.setattr("pipelines.service.app.create_app", partial(create_app, dashboard=False))
    result = CliRunner().invoke(main, ["serve", str(tmp_path / "data"), "--port", "0", *options])
    assert result.exit_code == 0, result.output
    return TestClient(apps[0], base_url="http://localhost", follow_redirects=False)


def test_on_loopback_every_request_needs_a_token_once_one_is_made(
    store: TokenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    http, here = served(store, tmp_path, monkeypatch), {"Origin": "http://localhost"}
    assert http.get("/api/jobs", headers=bearer("of another service")).status_code == 200, "no tokens exist"
    reader = store.make("rita", "read")
    assert http.get("/api/jobs", headers=bearer("wrong")).status_code == 401
    assert http.get("/api/jobs", headers=bearer(reader)).status_code == 200
    assert "needs the role submit" in http.post("/api/jobs", headers=bearer(reader), json={}).text
    assert http.post("/api/jobs/x/cancel").status_code == 401
    assert http.get("/api/jobs", headers={"Host": "other.example"}).status_code == 400
    http.post("/login", data={"token": reader}, headers=here)
    assert "needs the role submit" in http.post("/api/jobs", headers=here, json={}).text
    store.revoke("rita")
    assert http.get("/api/jobs", headers=bearer(reader)).status_code == 401
    assert [http.get("/api/jobs").status_code for _ in range(2)] == [401, 401], "revoking the last opens nothing"


def test_the_dashboard_needs_a_token_too_once_one_is_made(
    store: TokenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = FastAPI()
    app.get("/")(lambda: "the datasets")
    monkeypatch.setenv("CLIPMILL_TOKENS", str(store.path))
    monkeypatch.setattr("pipelines.dashboard.server.serve", lambda *_, guard, **__: guard(app))
    assert CliRunner().invoke(main, ["dashboard", str(tmp_path), "--port", "0"]).exit_code == 0
    http = TestClient(app)
    assert http.get("/").status_code == 200
    token = store.make("ann", "read")
    assert [http.get("/", headers=each).status_code for each in ({}, bearer(token))] == [401, 200]


def test_require_token_holds_on_loopback(store: TokenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CLIPMILL_TOKENS", str(store.path))
    assert "a token is needed" in CliRunner().invoke(main, ["serve", str(tmp_path), "--require-token"]).output
    token = store.make("ann", "read")
    http = served(store, tmp_path, monkeypatch, "--require-token")
    assert http.get("/api/jobs").status_code == 401
    assert http.get("/api/jobs", headers=bearer(token) | {"Host": "proxy.example"}).status_code == 200


def test_tokens_that_cannot_be_reached_are_not_taken_for_none(tmp_path: Path) -> None:
    """Else everybody would be let in. A loop of links stands for any such error, since root may read every folder."""
    assert not TokenStore(tmp_path / "none/tokens.json").is_in_use()
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(OSError, match="loop"):
        TokenStore(tmp_path / "loop/tokens.json").is_in_use()
