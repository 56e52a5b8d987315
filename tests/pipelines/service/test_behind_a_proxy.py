"""`serve` and `dashboard` through nginx, with TLS and under a path."""

import re
import time
from collections.abc import Iterator
from itertools import repeat
from pathlib import Path

import httpx
import pytest
import yaml
from playwright.sync_api import Browser, Page, Route, expect
from starlette.testclient import TestClient

import clipmill
from curation.storage.storage import Storage
from pipelines.dashboard.common.proxy import PublicUrl
from pipelines.job.lowered_minimum import read_lowered
from pipelines.service.app import create_app
from pipelines.service.auth.tokens import TokenStore
from pipelines.service.jobs.record import RUN_FILE, Record, now, read_record, write_record
from tests.pipelines.dashboard.pages import PAGES, RULES
from tests.pipelines.decisions import decide
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.nginx import Proxied, behind_nginx
from tests.pipelines.service.stepped_service import Service, exported_job, refused
from tests.pipelines.service.test_service_https import clipmill as command
from tests.synthetic import make_dataset

pytestmark = pytest.mark.timeout(600)
LINKS = "[...document.querySelectorAll('a[href]:not(#ray), form[action]')].map(each => each.href ?? each.action)"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("proxy")


@pytest.fixture(scope="module")
def served(folder: Path, nobody: str) -> Iterator[Proxied]:
    """A service with the job `corpus` of the user `submit`."""
    service = Service(folder, FakeRay())
    exported_job(service)
    storage = service.jobs.storage("corpus")
    write_record(storage, read_record(storage, "corpus").but(owner="submit"))
    run = service.jobs.storage("trained")
    run.write(RUN_FILE, b"output: trained\ndata: {shards: ['https://example.org/0.tar?X-Amz-Signature=secret']}\n")
    write_record(run, Record("trained", "submit", now(), 1.0, kind="run", action="train", workers="1"))
    arguments = ["serve", folder / "data", "--input", folder / "films", "--address", f"http://{nobody}"]
    with behind_nginx(folder, arguments) as found:
        yield found


def links_outside(page: Page, url: str) -> list[str]:
    return [link for link in page.evaluate(LINKS) if not link.startswith(f"{url}/")]


def save_as(page: Page, name: str) -> None:
    page.get_by_role("button", name="Save as").click()
    page.get_by_role("dialog").get_by_role("textbox").fill(name)
    page.get_by_role("dialog").get_by_role("button", name="Save").click()
    page.wait_for_url(f"**decision={name}*")


def test_every_page_of_the_service_stays_below_the_public_url(served: Proxied, browser: Browser) -> None:
    with served.logged_in(browser, "/") as page:
        failed: list[str] = []
        page.on("response", lambda answer: answer.status < 400 or failed.append(answer.url))
        expect(page.locator("[data-job='corpus']").get_by_role("link", name="Results")).to_be_visible()
        assert links_outside(page, served.url) == []
        for path in ("/train", "/r/trained", *(f"/d/corpus{each}" for each in PAGES)):
            page.goto(served.url + path)
            page.get_by_role("link", name="Jobs").first.wait_for()
            assert links_outside(page, served.url) == [], path
        assert failed == []
        page.get_by_role("link", name="Jobs").first.click()
        (cookie,) = page.context.cookies()
        assert (cookie["path"], cookie["secure"]) == ("/clipmill", True)
        page.get_by_role("button", name="Log out").click()
        page.wait_for_url(f"{served.url}/login")
        assert page.context.cookies() == []


def test_a_request_that_fails_while_logging_out_does_not_stop_that(served: Proxied, browser: Browser) -> None:
    with served.logged_in(browser, "/") as page:
        expect(page.locator("[data-job='corpus']")).to_be_visible()
        held: list[Route] = []
        page.route("**/logout", lambda route: held.append(route))
        page.get_by_role("button", name="Log out").click(no_wait_after=True)
        with page.expect_response(lambda answer: answer.status == 401):
            page.route("**/api/**", lambda route: route.fulfill(status=401, json={"detail": "a token is needed"}))
        held[0].continue_()
        page.wait_for_url(f"{served.url}/login")
        assert page.context.cookies() == []


def test_a_decision_is_saved_over_the_websocket_and_a_video_seeks(
    served: Proxied, browser: Browser, folder: Path
) -> None:
    with served.logged_in(browser, "/d/corpus/errors") as page:
        with page.expect_websocket() as opened:
            page.goto(f"{served.url}/d/corpus")
        assert opened.value.url.startswith(f"wss{served.url.removeprefix('https')}/_nicegui_ws/")
        save_as(page, "remote")
        assert not opened.value.is_closed()
        assert (folder / "data/corpus/decisions/remote.yaml").exists()
        clip = clipmill.open(folder / "data/corpus")[0]
        page.goto(f"{served.url}/d/corpus/clip/{clip.clip_id}")
        page.wait_for_function("document.querySelector('video')?.readyState >= 2")
        seek = """video => new Promise(done => {
            video.pause(); video.onseeked = () => done(video.currentTime); video.currentTime = 0.25; })"""
        assert page.get_by_label("The clip").evaluate(seek) == 0.25
    with served.http("read") as http:
        part = http.get(f"/d/corpus/clip/{clip.clip_id}.mp4", headers={"Range": "bytes=100-199"})
    assert (part.status_code, part.content) == (206, clip.read_bytes(stored=True)[100:200])


def test_the_owner_stops_and_resumes_a_run_on_its_page(served: Proxied, browser: Browser) -> None:
    with served.logged_in(browser, "/r/trained") as page:
        state = page.locator("#summary .state")
        expect(state).to_have_text("starting")
        page.get_by_text("Log", exact=True).click()
        expect(page.locator("#run-log")).to_contain_text("log of")
        page.get_by_text("Run file", exact=True).click()
        expect(page.locator("#run-file")).to_contain_text("https://example.org/0.tar")
        expect(page.locator("#run-file")).not_to_contain_text("secret")
        page.get_by_role("button", name="Stop").click()
        expect(state).to_have_text("stopped")
        expect(page.locator("#summary")).to_contain_text("stopped by submit")
        page.get_by_role("button", name="Resume").click()
        expect(state).to_have_text("starting")
        expect(page.get_by_role("button", name="Resume")).to_be_hidden()
    with served.logged_in(browser, "/r/trained", "read") as page:
        expect(page.locator("#controls")).to_contain_text("Started by submit. Only they or an admin")
        page.get_by_text("Log", exact=True).click()
        expect(page.locator("#run-log")).to_contain_text("log of")
        expect(page.locator("#controls").get_by_role("button")).to_have_count(0)


def test_a_reader_is_not_told_to_save(served: Proxied, browser: Browser) -> None:
    with served.logged_in(browser, '/d/corpus?rules={"height":{"min":1}}', "read") as page:
        expect(page.locator(".next")).to_contain_text("send the link of this page to the owner")
        expect(page.get_by_role("button", name="Save as")).to_have_count(0)
        expect(page.get_by_role("button", name="Export for a trainer")).to_be_disabled()


def test_balance_has_the_service_compute_the_embeddings_that_it_lacks(
    served: Proxied, browser: Browser, folder: Path
) -> None:
    with served.logged_in(browser, "/d/corpus/balance") as page:
        offer = page.get_by_role("link", name="Compute embeddings")
        offer.wait_for()
        assert "clipmill score" not in page.inner_text("body")
        offer.click()
        page.get_by_role("button", name="Start").click()
        page.wait_for_url(f"{served.url}/jobs")
        page.locator("[data-job='corpus']").get_by_role("button", name="Cancel").click()
        expect(page.locator("[data-job='corpus'] .state")).to_have_text("cancelled")
    record = read_record(Storage(folder / "data/corpus"), "corpus")
    assert (record.action, record.changes) == ("score", ["models.profile=offline"])


def test_the_service_queues_short_shots_and_a_concepts_embeddings(served: Proxied, folder: Path) -> None:
    job = folder / "data/corpus/job.yaml"
    job.write_text(yaml.safe_dump(yaml.safe_load(job.read_text()) | {"models": {"profile": "offline"}}))
    with served.http("submit") as http:
        found = http.get("/d/corpus/browse/clips?q=a+dog").json()
        assert (found["notes"], found["offer"]) == (["searched in captions: no clip has an embedding"], "embed")
        asked = {"concept?q=a+dog": {"action": "embed", "name": "dog"}, "scoring": {"action": "short"}}
        for path, body in asked.items():
            assert http.post(f"/d/corpus/browse/{path}", json=body).json() == {"queuedAt": "/clipmill/"}
            http.post("/api/jobs/corpus/cancel")
            while http.get("/api/jobs/corpus").json()["state"] != "cancelled":
                time.sleep(0.1)
        spec = http.get("/api/jobs/corpus").json()["spec"]
    assert (spec["concepts"]["dog"]["text"], read_lowered(Storage(folder / "data/corpus")).now_s) == ("a dog", 1.0)


def test_the_command_line_works_through_the_proxy(served: Proxied, folder: Path) -> None:
    (folder / "films/a.mp4").write_bytes(b"video")
    environment = {"CLIPMILL_ADDRESS": served.url, "SSL_CERT_FILE": str(served.certificate)}
    assert "a token is needed" in command("list", **environment).stderr
    environment["CLIPMILL_TOKEN"] = served.tokens["submit"]
    sent = command("submit", folder / "films", "-o", "sent", "--set", "scores.text=off", **environment)
    assert sent.exit_code == 0, sent.output
    assert "sent" in command("list", **environment).output
    assert command("stop", "sent", **environment).exit_code == 0
    assert command("logs", "-f", "corpus", **environment).exit_code == 0


def test_tokens_roles_and_limits_hold_under_the_path(served: Proxied) -> None:
    with served.http() as anybody, served.http("read") as reader:
        assert anybody.get("/api/health").status_code == 200
        assert anybody.get("/d/corpus/download.csv").status_code == 401
        assert httpx.get(f"{served.direct}/api/jobs", trust_env=False).status_code == 401
        refused(reader.post("/d/corpus/browse/edit", json={}), 403, "needs the role submit")
        refused(reader.get("/api/nothing"), 404, "there is nothing at")
    # The answer comes while nginx is still sending. It then closes the connection unannounced, so none is used again.
    for _ in range(20):
        with served.http("read") as reader:
            refused(reader.post("/api/jobs", content=b" " * (8 << 20)), 413, "larger than 1048576")


def test_the_dashboard_works_behind_a_proxy_that_removes_the_path(tmp_path: Path, browser: Browser) -> None:
    root = make_dataset(tmp_path / "films", clips=6)
    decide(str(root), RULES, "default")
    with behind_nginx(tmp_path, ["dashboard", root], like_jupyter=True) as proxied:
        with proxied.logged_in(browser, "/") as page:
            page.wait_for_url(f"{proxied.url}/d/films*")
            save_as(page, "remote")
            page.get_by_role("link", name="Browse", exact=True).click()
            page.locator(".tile").first.click()
            with page.expect_response("**/browse/edit*") as saved:
                page.keyboard.press("d")
            assert saved.value.status == 200
            edit = saved.value.request.post_data_json
        with proxied.http() as anybody, proxied.http("read") as reader, proxied.http("submit") as writer:
            assert anybody.get("/d/films/download.csv").status_code == 401
            assert reader.post("/d/films/browse/edit", json=edit).status_code == 403
            outside = writer.get("/d/films/export/plan", params={"folder": str(tmp_path / "outside")})
            assert "writes only into the dataset" in outside.text


@pytest.mark.parametrize("path", ["/clipmill", ""])
def test_only_the_public_host_and_origin_are_accepted(service: Service, path: str) -> None:
    tokens = TokenStore(service.folder / "tokens.json")
    form = {"token": tokens.make("ann", "admin")}
    public = PublicUrl.parse(f"https://Clips.example:443{path}/")
    app = create_app(service.jobs, tokens, dashboard=False, require_token=False, public_url=public)
    http = TestClient(app, base_url=f"https://clips.example{path}", follow_redirects=False)
    assert http.get("/api/jobs").status_code == 401
    assert http.get("/api/health", headers={"Host": "other.example"}).status_code == 400
    refused(http.post("/login", data=form, headers={"Origin": "https://other.example"}), 403, "another site")
    answer = http.post("/login", data=form, headers={"Origin": "https://clips.example", "X-Forwarded-Prefix": "/x"})
    assert answer.headers["location"] == f"https://clips.example{path}/jobs"
    among_others = f'hub={{"a": 1}}; clipmill_session={answer.cookies["clipmill_session"]}'
    assert http.get("/api/jobs", headers={"Cookie": among_others}).status_code == 200


@pytest.mark.parametrize("name", ["dashboard", "serve"])
@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("https://clips.example/user/ann@lab/proxy/8080/", "a token is needed: clipmill token make"),
        ("clips.example/x", "as a browser shows it"),
        ("https://*.example", "as a browser shows it"),
        ("https://ann:secret@clips.example", "as a browser shows it"),
        ("https://clips.example/a/../b", "its path may have only"),
        ("https://clips.example/jobs", "pages of its own at /jobs"),
    ],
)
def test_a_bad_public_url_or_one_without_a_token_is_refused(tmp_path: Path, name: str, url: str, words: str) -> None:
    done = command(name, tmp_path, "--public-url", url, CLIPMILL_TOKENS=str(tmp_path / "tokens.json"))
    assert done.exit_code == 2
    assert words in " ".join(done.stderr.split())


def test_a_folder_is_uploaded_and_only_what_did_not_arrive_is_sent_again(
    served: Proxied, browser: Browser, folder: Path, tmp_path: Path
) -> None:
    files = {"a.mov": bytes(3 << 20), "b.mp4": b"second", "more/c.mp4": b"third", "a.txt": b"a cat"}
    for name, data in (files | {"photo.jpg": b"no video", ".DS_Store": b"hidden"}).items():
        (tmp_path / "trip" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "trip" / name).write_bytes(data)
    with served.logged_in(browser, "/jobs") as page:
        sent: list[str] = []
        page.on("request", lambda each: each.method == "PUT" and sent.append(each.url.rpartition("%2F")[2]))
        page.route("**/uploads?name=trip%2Fb.mp4", lambda route: route.abort(), times=1)
        page.get_by_text("New job").click()
        with page.expect_file_chooser() as chooser:
            page.get_by_role("button", name="Choose a folder").click()
        chooser.value.set_files(tmp_path / "trip")
        expect(page.locator("#submit output")).to_have_text("5 files, 3.1 MB.")
        expect(page.locator("#submit .chosen tr", has_text="b.mp4")).to_contain_text("no caption")
        page.locator("[name='output']").fill("phone")
        page.get_by_role("button", name="Submit").click()
        job = page.locator("[data-job='phone']")
        expect(job).to_contain_text("1 file of 5 did not arrive (trip/b.mp4")
        expect(job.locator(".state")).to_have_text("uploading")
        sent.clear()
        job.get_by_role("button", name="Add", exact=True).click()
        expect(job.locator(".state")).to_have_text("starting")
        expect(job).to_contain_text("2 videos had arrived before. Left out trip/photo.jpg: it is no image")
        assert sorted(sent) == ["a.txt", "b.mp4", "photo.jpg"]
    stored = folder / "data/phone/uploads/trip"
    assert {str(path.relative_to(stored)): path.read_bytes() for path in stored.rglob("*.*")} == files


def test_cancel_ends_an_upload_and_queues_nothing(served: Proxied, browser: Browser, tmp_path: Path) -> None:
    for name in ("a.mp4", "b.mp4"):
        (tmp_path / name).write_text(name)
    with served.logged_in(browser, "/jobs") as page:
        held = []
        page.route("**/uploads?name=*", lambda route: held.append(route))
        page.get_by_text("New job").click()
        with page.expect_file_chooser() as chooser:
            page.get_by_role("button", name="Choose files").click()
        chooser.value.set_files([tmp_path / "a.mp4", tmp_path / "b.mp4"])
        page.locator("[name='output']").fill("regretted")
        page.get_by_role("button", name="Submit").click()
        job = page.locator("[data-job='regretted']")
        expect(job).to_contain_text("file 1 of 2")
        job.locator(".actions").get_by_role("button", name="Cancel").click()
        expect(job.locator(".state")).to_have_text("cancelled")
        held[0].continue_()
        expect(job).to_contain_text("The upload was cancelled")
        assert (len(held), job.locator(".state").inner_text()) == (1, "cancelled")


def test_a_folder_is_dropped_on_a_dataset(served: Proxied, browser: Browser, folder: Path, tmp_path: Path) -> None:
    names = {f"{number}.mp4" for number in range(3)}
    (tmp_path / "day/late").mkdir(parents=True)
    for name in names:
        (tmp_path / "day/late" / name).write_text(name)
    with served.http("submit") as http:
        spec = {"input": {"uris": [str(folder / "films")]}, "output": "older", "scores": {"text": "off"}}
        assert http.post("/api/jobs", json=spec).status_code == 201
        http.post("/api/jobs/older/cancel")
    with served.logged_in(browser, "/jobs") as page:
        job = page.locator("[data-job='older']")
        job.get_by_role("button", name="Add videos").click()
        zone = job.locator(".picker").bounding_box()
        dragged = {"items": [], "files": [str(tmp_path / "day")], "dragOperationsMask": 1}
        mouse = page.context.new_cdp_session(page)
        for step in ("dragEnter", "dragOver", "drop"):
            mouse.send(
                "Input.dispatchDragEvent", {"type": step, "x": zone["x"] + 9, "y": zone["y"] + 9, "data": dragged}
            )
        expect(job.locator("output")).to_have_text("3 files, 15 B.")
        job.get_by_role("button", name="Add", exact=True).click()
        expect(job).to_contain_text("videos added")
    assert {path.name for path in (folder / "data/older/uploads/day/late").iterdir()} == names


@pytest.mark.parametrize("size_mb", [200, pytest.param(2000, marks=pytest.mark.long)])
def test_an_upload_is_not_held_in_memory(served: Proxied, folder: Path, size_mb: int) -> None:
    def peak_mb() -> float:
        return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{served.pid}/status").read_text())[1]) / 1000

    with served.http("submit") as http:
        assert http.post("/api/jobs?upload=true", json={"output": "large", "scores": {"text": "off"}}).is_success
        before_mb, length = peak_mb(), {"Content-Length": str(size_mb * 10**6)}
        answer = http.put("/api/jobs/large/uploads?name=a.mp4", content=repeat(bytes(10**6), size_mb), headers=length)
        assert answer.status_code == 204
        print(f"{size_mb} MB raised the peak by {peak_mb() - before_mb:.1f} MB")
        assert peak_mb() - before_mb < 100
        assert (folder / "data/large/uploads/a.mp4").stat().st_size == size_mb * 10**6
        http.post("/api/jobs/large/cancel")
        assert http.delete("/api/jobs/large").status_code == 204
