"""A release's uploads stay in their jobs, and its clips keep what their C2PA manifests declared."""

import shutil
import zlib
from collections.abc import Iterator
from pathlib import Path

import pytest

import clipmill
from curation.fetch.input_policy import VARIABLE
from pipelines.api.whole_job import curate
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.job.in_process import in_process
from tests.pipelines.service.stepped_service import Service
from tests.stored.answers import of_dataset, run
from tests.stored.stored import PLACE, unpacked
from tests.synthetic import mp4

ARCHIVES = sorted(Path(__file__).with_name("uploads").glob("*.tar.xz"))
GENERATED = "trainedAlgorithmicMedia"
PHONE = PLACE / "data/phone"


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.name.partition(".")[0])
def service(request: pytest.FixtureRequest) -> Iterator[Service]:
    with unpacked(request.param) as folder:
        yield Service(folder, FakeRay())


def by_video(dataset: Path, column: str) -> dict[str, str]:
    return {Path(clip.source_uri).name: clip.get(column) for clip in clipmill.open(dataset)}


def add_a_video(service: Service, job: str, monkeypatch: pytest.MonkeyPatch) -> dict[str, str | None]:
    """Upload one more video, and run the job here as Ray would. Returns each video's caption."""
    for name, data in {"green.mp4": mp4((30, 200, 30), frames=16), "green.txt": b"a green wall"}.items():
        service.http.put(f"/api/jobs/{job}/uploads", params={"name": name}, content=data).raise_for_status()
    assert service.http.post(f"/api/jobs/{job}/inputs", json={"uploads": True}).json()["state"] == "queued"
    service.jobs.tick()
    monkeypatch.setenv(VARIABLE, service.ray.environments[-1][VARIABLE])
    with in_process():
        curate(service.ray.specs[-1])
    return {Path(clip.source_uri).name: clip.caption for clip in clipmill.open(PLACE / "data" / job)}


def test_a_job_that_waited_knows_its_uploads_and_curates_them(service, monkeypatch) -> None:
    service.jobs.tick()
    assert service.state("waiting") == "uploading"
    sizes = {"red.mp4": (PLACE / "data/waiting/uploads/red.mp4").stat().st_size, "green.mp4": 9}
    checksums = {"red.mp4": zlib.crc32((PLACE / "data/waiting/uploads/red.mp4").read_bytes())}
    needed = service.http.post("/api/jobs/waiting/uploads/check", json={"sizes": sizes, "checksums": checksums}).json()
    assert (needed["arrived"], needed["missing"]) == (["red.mp4"], ["green.mp4"])
    assert add_a_video(service, "waiting", monkeypatch) == {"red.mp4": "a red wall", "green.mp4": "a green wall"}


def test_a_finished_job_takes_more_uploads_and_keeps_its_clips(service, monkeypatch) -> None:
    assert service.state("phone") == "succeeded"
    before = of_dataset(PHONE)["clips"]
    captions = add_a_video(service, "phone", monkeypatch)
    assert captions == {"red.mp4": "a red wall", "generated.mp4": "a blue wall", "green.mp4": "a green wall"}
    now = of_dataset(PHONE)["clips"]
    assert {clip_id: now[clip_id] for clip_id in before} == before
    assert by_video(PHONE, "c2pa_source_type")["generated.mp4"] == GENERATED


def test_a_takedown_deletes_an_upload_and_its_caption(service) -> None:
    run("remove", PHONE, PHONE / "uploads/trip/red.mp4", "--yes")
    assert {path.name for path in (PHONE / "uploads").rglob("*.*")} == {"generated.mp4", "generated.txt"}
    assert by_video(PHONE, "source_uri").keys() == {"generated.mp4"}


def test_a_c2pa_type_is_read_filtered_and_exported(service) -> None:
    assert by_video(PHONE, "c2pa_source_type") == {"red.mp4": "none", "generated.mp4": GENERATED}
    found = clipmill.open(PHONE).filter({"c2pa_source_type": {"in": [GENERATED]}})
    assert [Path(clip.source_uri).name for clip in found] == ["generated.mp4"]
    shutil.rmtree(PHONE / "shards")
    run("export", PHONE)
    assert f"| {GENERATED} | 1 | 1 |" in (PHONE / "shards/default/README.md").read_text()
