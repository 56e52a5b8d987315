"""Samples of a run's finished stages, in the service's queue. Ray obeys the test."""

import base64
import io
import json
import os
from pathlib import Path

import pytest
import yaml
from PIL import Image

from curation.fetch.input_policy import VARIABLE
from curation.runs.files import IMAGE, NO_START, PROGRESS, START, TRAINED, SampleOrder, step_folder
from curation.storage.storage import Storage
from pipelines.job.cluster.ray_jobs import Reservation
from pipelines.service.jobs.record import RUN_FILE, Record, now, write_record
from pipelines.service.jobs.scheduler import next_to_start
from pipelines.service.training import samples
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.stepped_service import Service, refused

STAGES = [
    {"name": "text", "task": "text_to_video", "steps": 5},
    {"name": "image", "task": "image_to_video", "steps": 5},
    {"name": "unfinished", "task": "text_to_video", "steps": 5},
]


@pytest.fixture
def service(tmp_path: Path) -> Service:
    run = Storage(tmp_path / "data/run")
    write_record(run, Record("run", "ann", now(), 4.0, kind="run", workers="2", ended="cancelled"))
    run.write(RUN_FILE, yaml.safe_dump({"stages": STAGES}).encode())
    for folder in ("01-text/model", "02-image/lora"):
        run.write(f"{folder}/weights", b"")
    return Service(tmp_path, FakeRay())


def submit(service: Service, **order: object):
    return service.http.post("/api/samples", json={"run": "run", "prompt": "a dog"} | order)


def listed(service: Service) -> list[dict]:
    return service.http.get("/api/samples", params={"run": "run"}).json()["samples"]


def png(width: int = 8) -> bytes:
    buffer = io.BytesIO()
    image = Image.new("RGB", (width, max(8, width // 10)), "red")
    image.save(buffer, "PNG", exif=b"Exif\0\0MM\0*\0\0\0\x08\0\0\0\0\0\0private")
    return buffer.getvalue()


def test_a_sample_goes_through_the_queue_and_is_deleted_with_its_run(service: Service) -> None:
    stages = service.http.get("/api/samples", params={"run": "run"}).json()["stages"]
    assert [(each["name"], each["takes"]) for each in stages] == [("text", "prompt"), ("image", "image")]
    first, second = (submit(service, seed=seed).json()["id"] for seed in (1, 2))
    assert [job["id"] for job in service.http.get("/api/jobs").json()] == ["run"]
    service.jobs.tick()
    assert [each["waits_for"] for each in listed(service)] == ["waits for another sample to end", None]
    assert service.jobs.get(first).record.cpus == 2  # as one of the run's workers
    assert json.loads(service.ray.environments[0][VARIABLE])["roots"][0] == str(service.folder / "data")
    refused(service.http.delete("/api/jobs/run"), 409, "a sample of run has not ended")

    service.ray.set(first, "RUNNING")
    service.ray.reserved[first] = Reservation(2)
    service.jobs.tick()
    assert service.state(first) == "running"
    service.jobs.storage(first).write(TRAINED, b"video")
    service.jobs.storage(first).write(NO_START, b"It had random weights.")
    service.ray.set(first, "SUCCEEDED", 0)
    service.jobs.tick()
    service.ray.last_words = "Error: out of memory"
    service.ray.set(second, "FAILED", 1)
    service.jobs.tick()
    again = Service(service.folder, service.ray)
    assert [(each["state"], each["message"], each["files"]) for each in listed(again)] == [
        ("failed", "out of memory", []),
        ("succeeded", "It had random weights.", [TRAINED]),
    ]
    assert again.http.get(f"/api/samples/{first}/{TRAINED}", headers={"Range": "bytes=1-2"}).content == b"id"
    refused(again.http.get(f"/api/samples/{first}/{START}"), 404, "has no")
    refused(again.http.post(f"/api/jobs/{second}/resume"), 409, "is a sample")
    assert again.http.delete("/api/jobs/run").status_code == 204
    assert list((service.folder / "data").iterdir()) == []


@pytest.mark.parametrize(
    ("order", "status", "words"),
    [
        ({"run": "other"}, 404, "no job is called"),
        ({"stage": 3}, 409, "not a finished stage"),
        ({"prompt": " "}, 422, "takes a prompt"),
        ({"prompt": "a" * 2001}, 422, "at most 2000"),
        ({"stage": 2}, 422, "takes an image"),
        ({"stage": 2, "prompt": None, "image": base64.b64encode(b"text").decode()}, 422, "a JPEG or PNG"),
        ({"stage": 2, "prompt": None, "image": base64.b64encode(png(5000)).decode()}, 422, "at most 4096"),
        ({"stage": 2, "prompt": None, "image": "A" * 2**20}, 413, "smaller image"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_bad_order_leaves_nothing(service: Service, order: dict, status: int, words: str) -> None:
    refused(submit(service, **order), status, words)
    assert [path.name for path in (service.folder / "data").iterdir()] == ["run"]


def test_samples_are_limited_in_number_and_time(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    first, *others = (submit(service).json()["id"] for _ in range(3))
    refused(submit(service), 429, "3 samples that are not finished")
    service.jobs.tick()
    folder = service.jobs.storage(first)
    service.jobs.store.write(service.jobs.get(first).record.but(started="2020-01-01T00:00:00Z"))
    folder.write(PROGRESS, b"video 1 of 2")
    for _ in range(3):
        service.jobs.tick()
    assert listed(service)[-1]["state"] == "starting", "it is slow, but it makes progress"
    os.utime(folder.path(PROGRESS), (0, 0))
    for _ in range(3):
        service.jobs.tick()
    stopped = "stopped after 30 minutes without progress"
    assert (listed(service)[-1]["state"], listed(service)[-1]["message"]) == ("cancelled", stopped)
    monkeypatch.setattr(samples, "MOST_KEPT", 3)
    newest = submit(service).json()["id"]
    assert {each["id"] for each in listed(service)} == {newest, *others}
    assert not (service.folder / "data" / first).exists()


def test_saved_steps_of_an_unfinished_stage_are_sampled(service: Service) -> None:
    run = Storage(service.folder / "data/run")
    stages = [STAGES[1] | {"name": "a", "steps": 50, "trigger_word": "ohwx"}]
    run.write(RUN_FILE, yaml.safe_dump({"model": {"family": "wan"}, "stages": stages}).encode())
    for step in (10, 20):
        run.write(f"01-a/{step_folder(step)}/pytorch_lora_weights.safetensors", b"")
    image = base64.b64encode(png()).decode()
    refused(submit(service, image=image, steps=[10, 15]), 409, "step 15 of the stage a is not kept; there are 10, 20")
    refused(submit(service, image=image, steps=[10] * 9), 422, "at most 8")
    assert submit(service, image=image).json()["steps"] == [20]
    both = submit(service, image=image, steps=[20, 10]).json()
    assert (both["steps"], both["prompt"]) == ([10, 20], "ohwx, a dog")
    service.jobs.storage(both["id"]).write("step-10.mp4", b"video")
    assert listed(service)[0]["files"] == ["step-10.mp4", IMAGE]
    assert service.http.get(f"/api/samples/{both['id']}/step-10.mp4").content == b"video"
    shown = service.http.get(f"/api/samples/{both['id']}/{IMAGE}").content
    assert (b"private" in png(), b"private" in shown, Image.open(io.BytesIO(shown)).size) == (True, False, (8, 8))
    assert service.http.get(f"/api/samples/{both['id']}/sample.json").status_code == 422


def test_a_sample_whose_driver_dies_is_not_started_again(service: Service) -> None:
    sample = submit(service).json()["id"]
    service.jobs.tick()
    service.ray.set(sample, "FAILED", -9, "killed")
    service.jobs.tick()
    assert (listed(service)[0]["state"], listed(service)[0]["message"]) == ("failed", "the driver died (killed)")


def test_a_sample_shares_no_gpu_and_holds_up_nobody() -> None:
    def record(kind: str, gpus: float, submitted: str) -> Record:
        return Record(kind, "ann", submitted, 1.0, kind=kind, gpus=gpus)

    sample, job, run = record("sample", 1, "1"), record("job", 0, "2"), record("run", 1, "0")
    assert next_to_start([sample], [record("job", 1, "0")], 2, 8, 1) is None
    assert next_to_start([sample, job], [run], 2, 8, 1) == job
    assert next_to_start([sample], [run], 2, 8, 2) == sample


@pytest.mark.parametrize("task", ["text_to_video", pytest.param("image_to_video", marks=pytest.mark.long)])
def test_the_worker_samples_the_stage_and_its_start_alike(tmp_path: Path, task: str) -> None:
    """The stage's result is a copy of its start, so only another seed or shape could make the videos differ."""
    from model.commands.sample_pair import write_pair
    from model.tasks.random_model import tiny_random_model

    model, run, folder = tiny_random_model(task), tmp_path / "run", Storage(tmp_path / "sample")
    model.save(tmp_path / "start")
    model.save(run / "01-a/model")
    (run / "01-a/checkpoints").mkdir()
    stage = {"name": "a", "task": task, "frames": 2, "height": 16, "width": 32}
    config = {"output": str(run), "data": {"shards": ["x"]}, "model": {"start": str(tmp_path / "start")}}
    (run / "config.yaml").write_text(yaml.safe_dump(config | {"stages": [stage]}))
    if task == "image_to_video":
        folder.write(IMAGE, png())
    SampleOrder(str(run), 1, "a", 5, 7, "a dog" if task == "text_to_video" else None).write(folder)
    assert write_pair(folder.path()) is None
    assert folder.read(TRAINED) == folder.read(START)
    SampleOrder(str(run), 1, "a", 3, 7, "a dog", [3]).write(folder)
    assert write_pair(folder.path()).startswith("while sampling step 3: the run no longer keeps it")
    SampleOrder(str(run), 1, "a", 5, 7, "a dog" if task == "text_to_video" else None).write(folder)
    (run / "01-a/model/unet/config.json").unlink()
    assert "config.json" in write_pair(folder.path())
