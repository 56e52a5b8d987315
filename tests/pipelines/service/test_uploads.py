"""Videos are sent to a job over HTTP, curated from its own folder, and deleted by a takedown."""

import asyncio
import uuid
import zlib
from collections.abc import AsyncIterator, Coroutine
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import clipmill
from curation.fetch.input_policy import VARIABLE, Forbidden, InputPolicy, from_environment
from pipelines.api.whole_job import curate
from pipelines.inputs.uploads import delete_uploads
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.store import JobError
from pipelines.service.uploads.receiver import Uploads, stored_sizes
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.inputs.found_sources import find_sources
from tests.pipelines.job.in_process import in_process
from tests.pipelines.service.stepped_service import Service, refused
from tests.pipelines.service.test_service_https import clipmill as command
from tests.synthetic import mp4

SPEC = {"decision": {"preset": "none"}, "scores": {"text": "off", "motion": "off"}, "clips": {"min": "0.5 s"}}
RED, BLUE = mp4((200, 30, 30), frames=14), mp4((30, 30, 200), frames=15)


def begin(service: Service, job: str = "phone") -> Path:
    """Submit a job that waits for uploads, and return their folder."""
    answer = service.http.post("/api/jobs?upload=true", json=SPEC | {"output": job})
    assert answer.json()["state"] == "uploading", answer.text
    return service.folder / "data" / job / "uploads"


def put(service: Service, name: str, data: Any, job: str = "phone") -> Any:
    return service.http.put(f"/api/jobs/{job}/uploads", params={"name": name}, content=data)


def check(service: Service, sizes: dict[str, int], job: str = "phone", **more: Any) -> Any:
    return service.http.post(f"/api/jobs/{job}/uploads/check", json={"sizes": sizes} | more)


def run_apart(work: Coroutine[Any, Any, None]) -> None:
    """Run it in another thread: after a test with a browser, Playwright's event loop runs in this one."""
    with ThreadPoolExecutor(1) as pool:
        pool.submit(asyncio.run, work).result()


def files_of(service: Service) -> set[Path]:
    return {path for path in service.folder.rglob("*") if path.is_file()}


def curate_uploads(service: Service, monkeypatch: pytest.MonkeyPatch) -> dict[str, str | None]:
    """Queue the job, and run it here as Ray would. Returns the caption of each video that has a clip."""
    assert service.http.post("/api/jobs/phone/inputs", json={"uploads": True}).json()["state"] == "queued"
    service.jobs.tick()
    with monkeypatch.context() as patch, in_process():
        patch.setenv(VARIABLE, service.ray.environments[-1][VARIABLE])
        with pytest.raises(Forbidden):
            from_environment().check(str(service.folder / "data/other/uploads/a.mp4"))
        curate(service.ray.specs[-1])
    service.ray.set("phone", "SUCCEEDED", 0)
    service.jobs.tick()
    return {Path(clip.source_uri).name: clip.caption for clip in clipmill.open(service.folder / "data/phone")}


def test_uploads_are_curated_with_their_captions_and_a_takedown_deletes_them(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, odd = begin(service), "Café #1 [50%]?.mp4"
    for name, data in ((f"trip/{odd}", RED), (f"trip/{odd[:-4]}.txt", b"a red wall")):
        assert put(service, name, data).status_code == 204
    service.jobs.tick()
    assert not service.ray.specs
    assert curate_uploads(service, monkeypatch) == {odd: "a red wall"}
    put(service, "b.mp4", BLUE)
    put(service, "metadata.csv", b"file_name,caption\nb.mp4,a blue wall\n")
    assert curate_uploads(service, monkeypatch) == {odd: "a red wall", "b.mp4": "a blue wall"}

    assert command("remove", folder.parent, folder / "trip" / odd, "--yes").exit_code == 0
    assert stored_sizes(service.jobs.storage("phone")).keys() == {"b.mp4", "metadata.csv"}
    refused(put(service, f"trip/{odd}", RED), 409, "was removed from this dataset")
    put(service, "renamed.mp4", RED)
    assert curate_uploads(service, monkeypatch) == {"b.mp4": "a blue wall"}
    assert not (folder / "renamed.mp4").exists()


def test_a_takedown_deletes_no_video_outside_the_uploads(service: Service) -> None:
    folder, own = begin(service), service.folder / "films/a.mp4"
    own.write_bytes(RED)
    folder.symlink_to(own.parent)
    delete_uploads(service.jobs.storage("phone"), [str(own), str(folder / "a.mp4"), "https://example.org/a.mp4"])
    assert own.exists()


def test_the_captions_of_a_refused_video_replace_no_others(service: Service) -> None:
    begin(service)
    assert put(service, "a.txt", b"a cat").status_code == 204
    refused(service.http.post("/api/jobs/phone/inputs", json={"uploads": True}), 409, "that is a video")
    assert put(service, "a.mp4", RED).status_code == 204
    needed = check(service, {"a.mp4": 7, "a.txt": 5, "metadata.csv": 9, "b.mp4": 7, "b.txt": 5}).json()
    assert needed["missing"] == ["metadata.csv", "b.mp4", "b.txt"]


def test_only_missing_videos_are_asked_for_and_none_is_replaced(service: Service) -> None:
    folder = begin(service)
    refused(service.http.post("/api/jobs/phone/inputs", json={"uploads": True}), 409, "nothing has been uploaded")
    for name, data in (("a.mp4", RED), ("a.mp4", RED), ("b.mp4", RED), ("a.txt", b"a cat"), ("a.txt", b"a dog")):
        assert put(service, name, data).status_code == 204
    sizes = {"a.mp4": len(RED), "a.txt": 5, "b.mp4": 7, "c.MOV": 9, "d.zip": 9, "e.mp4": 0}
    needed = check(service, sizes, checksums={"a.mp4": zlib.crc32(RED)}).json()
    assert (needed["arrived"], needed["missing"]) == (["a.mp4"], ["a.txt", "c.MOV"])
    assert needed["left_out"].keys() == {"b.mp4", "d.zip", "e.mp4"}
    refused(put(service, "b.mp4", BLUE), 409, "another video of that name")
    refused(put(service, "b.mp4/c.mp4", BLUE), 409, "has a file or folder of that name")
    service.jobs.add("phone", [], uploads=True)
    assert ((folder / "b.mp4").read_bytes(), (folder / "a.txt").read_text()) == (RED, "a dog")
    assert (folder / "a.mp4").stat().st_mode == (folder.parent / "job.yaml").stat().st_mode


@pytest.mark.parametrize(
    "name",
    [
        *("../service.json", "a/../../b.mp4", "/a.mp4", "..\\a.mp4", "a//b.mp4", "", ".tmp-a.mp4", "a\0.mp4"),
        *("a\n.mp4", "zip://a.mp4::b.mp4", "a::b.mp4", "é" * 130 + ".mp4", "a/" * 400 + "a.mp4", "scorer.py", "a.m3u8"),
    ],
    ids=lambda name: ascii(name[:20]),
)
def test_no_name_leaves_the_folder_or_brings_another_kind_of_file(service: Service, name: str) -> None:
    begin(service)
    before = files_of(service)
    refused(put(service, name, RED), 422, "it")
    assert files_of(service) == before


def test_a_part_of_a_file_is_never_an_input(service: Service) -> None:
    folder = begin(service)
    put(service, "whole.mp4", BLUE)
    before = files_of(service)

    async def half() -> AsyncIterator[bytes]:
        yield RED[:900]
        assert len(files_of(service) - before) == 1
        assert [path.name for path in folder.iterdir()] == ["whole.mp4"]

    with pytest.raises(JobError, match="did not arrive with its"):
        run_apart(Uploads(service.jobs).receive("phone", "a.mp4", len(RED), half()))
    refused(put(service, "a.mp4", iter([RED])), 411, "Content-Length")
    assert files_of(service) == before


def test_the_limit_counts_all_jobs_of_an_owner_and_what_is_arriving(service: Service) -> None:
    service.jobs.upload_limit = 1000
    begin(service, "first")
    begin(service)
    assert put(service, "a.mp4", bytes(600), "first").status_code == 204
    refused(check(service, {"a.mp4": 300, "b.mp4": 300}), 413, "local has 400 B left of 1.0 kB")
    refused(put(service, "a.mp4", bytes(600)), 413, "--upload-limit")
    service.jobs.cancel("first")
    service.jobs.delete("first")
    uploads = Uploads(service.jobs)

    async def slowly() -> AsyncIterator[bytes]:
        with pytest.raises(JobError, match="400 B left"):
            uploads.check("phone", {"b.mp4": 600})
        yield bytes(600)

    run_apart(uploads.receive("phone", "a.mp4", 600, slowly()))
    assert put(service, "b.mp4", bytes(400)).status_code == 204
    service.jobs.upload_limit = 0
    refused(put(service, "c.mp4", bytes(1)), 403, "takes no uploads")
    refused(service.http.post("/api/jobs?upload=true", json=SPEC | {"output": "new"}), 403, "takes no uploads")


def test_a_waiting_job_outlasts_the_service_and_a_queued_one_takes_no_uploads(service: Service) -> None:
    begin(service)
    again = Service(service.folder, FakeRay())
    assert again.state("phone") == "uploading"
    assert again.submit("other").json()["place"] == 1
    refused(put(again, "a.mp4", RED, "other"), 409, "has not ended (queued)")
    outside = SPEC | {"output": "third", "input": {"uris": [str(service.folder / "data/phone")]}}
    refused(again.http.post("/api/jobs?upload=true", json=outside), 403, "not below any of the inputs")


def test_uploads_go_into_an_object_store_too() -> None:
    jobs = Jobs(f"memory://{uuid.uuid4().hex}/data", FakeRay(), InputPolicy())
    jobs.submit(SPEC | {"output": "phone"}, "ann", upload=True)

    async def whole() -> AsyncIterator[bytes]:
        yield RED

    run_apart(Uploads(jobs).receive("phone", "trip/a.mp4", len(RED), whole()))
    jobs.add("phone", [], uploads=True)
    spec, storage = jobs.spec("phone"), jobs.storage("phone")
    (found,) = find_sources(spec.input.uris, exclude=spec.output)
    assert stored_sizes(storage) == {"trip/a.mp4": len(RED)}
    delete_uploads(storage, [uri.decode() for uri in found["uri"].to_pylist()])
    assert stored_sizes(storage) == {}
