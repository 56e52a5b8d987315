"""Requests to the service, and what can be wrong with them."""

import asyncio
import json
import threading
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import httpx
import pytest

from curation.fetch.input_policy import InputPolicy
from pipelines.spec.changes import Scoring
from tests.pipelines.decisions import decide
from tests.pipelines.service.stepped_service import LOCAL, Service, refused
from tests.stored.documented import routes_of
from tests.synthetic import make_dataset


def test_of_many_submissions_to_one_output_one_is_taken(service: Service) -> None:
    codes: list[int] = []
    threads = [threading.Thread(target=lambda: codes.append(service.submit("same").status_code)) for _ in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(codes) == [201, 409, 409, 409, 409, 409]


def test_an_output_that_holds_something_else_is_refused(service: Service) -> None:
    (service.folder / "data" / "photos").mkdir(parents=True)
    (service.folder / "data" / "photos" / "cat.jpg").write_bytes(b"")
    refused(service.submit("photos"), 409, "is not empty")
    (service.folder / "elsewhere").mkdir()
    (service.folder / "data" / "link").symlink_to(service.folder / "elsewhere")
    refused(service.submit("link"), 409, "is a link")


@pytest.mark.parametrize(
    ("change", "status", "words"),
    [
        ({"output": "../up"}, 422, "'../up' is not a name"),
        ({"output": "/etc/clipmill"}, 422, "is not a name"),
        ({"output": "a/b"}, 422, "is not a name"),
        ({"output": "s3://bucket/x"}, 422, "is not a name"),
        ({"output": ""}, 422, "is empty"),
        ({"input": {"uris": ["/etc"]}}, 403, "/etc: not below any"),
        (
            {"models": {"roles": {"caption_long": "chat"}, "chat": {"base_url": "http://127.0.0.1/v1", "model": "x"}}},
            403,
            "models.chat.base_url: http://127.0.0.1/v1: not below any",
        ),
        ({"input": {"uris": ["file:///etc/passwd"]}}, 403, "not below any"),
        ({"input": {"uris": ["FILMS/../../etc"]}}, 403, "not below any"),
        ({"input": {"uris": ["films"]}}, 403, "not an absolute path"),
        ({"input": {"uris": ["http://169.254.169.254/latest/"]}}, 403, "not below any"),
        ({"input": {"uris": ["simplecache::file:///etc/passwd"]}}, 403, "chained"),
        ({"input": {"uris": ["s3://key:secret@bucket/x.mp4"]}}, 403, "carries a password"),
        ({"input": {"uris": ["FILMS/nothing.mp4"]}}, 422, "no such file"),
        ({"clips": {"min": 2}}, 422, "has no unit"),
        ({"clips": {"min": "2 s", "max": "3 s"}}, 422, "at least twice min"),
        ({"shards": {"size": "9" * 400 + " TB"}}, 422, "too large"),
        ({"colour": "red"}, 422, "unknown key"),
        ({"resources": {"source_cpus": 64}}, 422, "too few CPUs"),
    ],
)  # fmt: skip
def test_a_spec_that_may_not_run_is_refused(service: Service, change: dict[str, Any], status: int, words: str) -> None:
    films = str(service.folder / "films")
    change = json.loads(json.dumps(change).replace("FILMS", films))
    answer = service.http.post("/api/jobs", json=service.spec("out") | change)
    refused(answer, status, words)
    assert "secret" not in answer.text
    assert service.http.get("/api/jobs").json() == []
    assert not (service.folder / "data" / "out").exists()


@pytest.mark.parametrize(
    ("body", "kind", "status", "words"),
    [
        (b"{", "application/json", 400, "the body is not application/json"),
        (b'{"input": {"uris": ["\\ud800"]}}', "application/json", 400, "surrogates not allowed"),
        (b'{"clips": {}, "clips": {}}', "application/json", 400, "the key 'clips' is there twice"),
        (b"clips: {}\nclips: {}", "application/yaml", 400, "line 2: the key 'clips' is there twice"),
        (b'{"a": NaN}', "application/json", 400, "NaN is not a JSON number"),
        (b"\xff\xfe", "application/json", 400, "the body is not"),
        (b"[" * 100_000, "application/json", 400, "the body is not"),
        (b"a: [", "application/yaml", 400, "the body is not application/yaml"),
        (b"[" * 100_000, "application/yaml", 400, "nested too deep"),
        (b"a: &x [1]\nb: *x", "application/yaml", 400, "aliases are not accepted"),
        (b"!!python/object/apply:os.system [ls]", "application/yaml", 400, "could not determine a constructor"),
        (b"{}", "text/plain", 415, "application/json or application/yaml"),
        (b"", "application/yaml", 422, "a spec is a mapping"),
        (b"[1, 2]", "application/json", 422, "a spec is a mapping of keys, this is [1, 2]"),
        (b'"' + b"x" * (1 << 20) + b'"', "application/json", 413, "larger than"),
    ],
)
def test_a_body_that_is_no_spec_is_refused(service: Service, body: bytes, kind: str, status: int, words: str) -> None:
    refused(service.http.post("/api/jobs", content=body, headers={"Content-Type": kind}), status, words)


@pytest.mark.parametrize("name", ["..", "%2e%2e", "..%2f..%2fetc", "a%2fb", "a%00b", "%2Fetc", "-x", "x" * 101])
def test_a_name_that_is_no_job_never_becomes_a_path(service: Service, name: str) -> None:
    for method, rest in (("GET", ""), ("GET", "/logs"), ("POST", "/cancel"), ("DELETE", "")):
        answer = service.http.request(method, f"/api/jobs/{name}{rest}", follow_redirects=False)
        assert answer.status_code in (404, 405, 422), (method, rest, answer.text)


def test_unknown_paths_methods_and_hosts(service: Service) -> None:
    refused(service.http.get("/api/nothing"), 404, "there is nothing at /api/nothing")
    refused(service.http.post("/api/jobs/a/b/c", json={}), 404, "there is nothing at /api/jobs/a/b/c")
    refused(service.http.put("/api/jobs", json={}), 405, "Method Not Allowed")
    assert service.http.get("/api/jobs", headers={"Host": "evil.example"}).status_code == 400


def test_the_policy_travels_with_the_job_and_no_secret_does(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "hush")
    service.submit("a")
    service.jobs.tick()
    assert json.loads(service.ray.environments[0]["CLIPMILL_INPUTS"])["roots"] == [str(service.folder / "films")]
    assert "hush" not in str(service.ray.environments) + service.ray.specs[0].as_yaml()


def test_no_answer_holds_the_signature_of_an_input(service: Service) -> None:
    service.jobs.policy = InputPolicy.of(["memory://videos"])
    for bucket, status in (("videos", 201), ("others", 403)):
        inputs = {"input": {"uris": [f"memory://{bucket}/a.mp4?sig=madeup"]}}
        answer = service.http.post("/api/jobs", json=service.spec(bucket) | inputs)
        assert (answer.status_code, "madeup" in answer.text) == (status, False)
    assert service.http.get("/api/jobs/videos").json()["spec"]["input"]["uris"] == ["memory://videos/a.mp4"]


def test_the_page_has_a_field_for_every_key_of_the_spec(service: Service) -> None:
    text = service.http.get("/jobs").text
    for path in ("input.uris", "output", "clips.min", "scores.text.implementation", "resources.attempts", "gates"):
        assert f'name="{path}"' in text, path
    assert '<option value="">default: smart</option>' in text
    assert service.http.get("/", follow_redirects=False).headers["location"] == "/jobs"
    assert "script-src 'self'" in service.http.get("/jobs").headers["content-security-policy"]


def test_an_export_is_looked_at_written_and_listed(service: Service) -> None:
    service.submit("films-1")
    root = make_dataset(service.folder / "data" / "films-1", clips=3)
    decide(str(root), {}, "default")
    wanted = {"trainer": "folder", "caption": "none", "trigger": "ohwx"}
    looked = service.http.post("/api/jobs/films-1/exports", json=wanted | {"dry_run": True})
    assert (looked.status_code, looked.json()["state"]) == (202, "planned")
    assert [(each["name"], each["clips"]) for each in looked.json()["buckets"]] == [("clips", 3)]
    few = wanted | {"trainer": "musubi-tuner", "max_sizes": 1, "frames": [5], "dry_run": True}
    assert "your limit takes" in str(service.http.post("/api/jobs/films-1/exports", json=few).json())
    assert service.http.get("/api/jobs/films-1/exports").json() == []
    assert not (root / "exports").exists()
    assert service.http.post("/api/jobs/films-1/exports", json=wanted).json()["state"] == "running"
    for _ in range(200):
        (found,) = service.http.get("/api/jobs/films-1/exports").json()
        if found["state"] != "running":
            break
        time.sleep(0.05)
    assert (found["state"], found["clips_done"], found["message"]) == ("succeeded", 3, None)
    assert found["folder"] == str(root / "exports/default/folder-as-cut")
    assert len(list((root / "exports/default/folder-as-cut/clips").glob("*.mp4"))) == 3


def test_an_export_that_cannot_be_met_says_why(service: Service) -> None:
    refused(service.http.post("/api/jobs/films-1/exports", json={"trainer": "ltx"}), 404, "films-1")
    service.submit("films-1")
    refused(service.http.post("/api/jobs/films-1/exports", json={"trainer": "ltx"}), 409, "no decision called")
    refused(service.http.post("/api/jobs/films-1/exports", json={"trainer": "kohya"}), 422, "trainer")
    elsewhere = {"trainer": "ltx", "decision": "../../../films"}
    refused(service.http.post("/api/jobs/films-1/exports", json=elsewhere), 409, "cannot name a decision")


def test_a_deeply_nested_body_is_refused(service: Service) -> None:
    body, headers = "[" * 3000 + "]" * 3000, {"Content-Type": "application/json"}
    refused(service.http.post("/api/jobs", content=body, headers=headers), 400, "nested too deep")
    refused(service.http.post("/api/runs", content=body, headers=headers), 422, "body: Input should be")


def test_no_route_reads_a_body_beyond_its_limit(service: Service) -> None:
    async def megabytes_read(method: str, path: str) -> int:
        sent = []

        async def body() -> AsyncIterator[bytes]:
            for number in range(50):
                sent.append(number)
                yield bytes(1 << 20)

        async with httpx.AsyncClient(transport=httpx.ASGITransport(service.http.app), base_url=LOCAL) as client:
            if method == "PUT":  # an upload is read only once its length is known to fit
                refused(await client.put("/api/jobs/a/uploads?name=a.mp4", content=body()), 411, "Content-Length")
            elif path == "/api/uploads/match":
                refused(await client.post(path, content=body()), 411, "Content-Length")
                too_long = {"Content-Length": str(1 << 30)}
                refused(await client.post(path, content=body(), headers=too_long), 413, "send them in parts")
            else:
                refused(await client.request(method, path, content=body()), 413, "larger than")
        return len(sent)

    with ThreadPoolExecutor(1) as thread:  # after a browser's test, this thread has an event loop already
        for route in [*routes_of(service.http.app), "POST /d/films/browse/edit"]:
            read = thread.submit(asyncio.run, megabytes_read(*route.split())).result()
            assert read <= (3 if " /api" in route else 9), route


@pytest.mark.parametrize("weights", ["outside", "films/linked", "films/indexed"])
def test_a_jobs_weights_must_be_among_the_inputs(service: Service, weights: str) -> None:
    folder = service.folder
    (folder / weights).mkdir()
    if weights == "films/linked":
        (folder / weights / "model.safetensors").symlink_to(folder / "outside.safetensors")
    if weights == "films/indexed":
        index = {"weight_map": {"bias": "../../outside.safetensors"}}
        (folder / weights / "model.safetensors.index.json").write_text(json.dumps(index))
    models = {"roles": {"caption_short": "transformers"}, "captioner": {"model": str(folder / weights)}}
    refused(service.submit("captions", models=models), 403, "not below any of the inputs")


def test_captions_that_cannot_be_added_are_told_from_a_failed_dataset(service: Service) -> None:
    def ends(job: str, *fate: object) -> tuple[str, bool]:
        service.jobs.tick()
        service.ray.set(job, *fate)
        service.jobs.tick()
        found = service.http.get(f"/api/jobs/{job}").json()
        return found["state"], found["only_scoring_failed"]

    for job, first in (("whole", ("SUCCEEDED", 0)), ("broken", ("FAILED", 2))):
        service.submit(job)
        assert not ends(job, *first)[1]
        service.jobs.score(job, Scoring(()))
        assert ends(job, "FAILED", 2) == ("failed", job == "whole")
    service.jobs.resume("whole")
    assert ends("whole", "FAILED", 2) == ("failed", True)
    assert "<option>whole</option>" not in service.http.get("/train").text, "it has no clips"
