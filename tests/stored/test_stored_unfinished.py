"""A release's cropped and smart-cut clips, the averages of its interrupted run, and its queue outlast an upgrade."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from safetensors.torch import load_file

import clipmill
from curation.fetch.input_policy import VARIABLE, InputPolicy
from pipelines.service.jobs.manager import Jobs
from tests.pipelines.fake_ray import FakeRay
from tests.stored.answers import approximately, of_dataset, of_shards, run
from tests.stored.make_additions import trained_weights
from tests.stored.stored import unpacked

ARCHIVES = sorted(Path(__file__).with_name("unfinished").glob("*.tar.xz"))


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.name.partition(".")[0])
def place(request: pytest.FixtureRequest) -> Iterator[Path]:
    with unpacked(Path(__file__).with_name(request.param.name)) as folder:
        shutil.unpack_archive(request.param, folder)
        yield folder


def test_cropped_and_smart_cut_clips_are_delivered_with_the_same_frames(place: Path) -> None:
    dataset, answers = place / "edited", json.loads((place / "answers.json").read_text())
    shards = dataset / "shards/cropped"
    heights = {key.partition("/")[2]: sample["shape"][1] for key, sample in answers["shards"].items()}
    stored = clipmill.open(dataset).to_arrow(["clip_id", "height", "copied_s", "duration_s"]).to_pylist()
    cropped = [row for row in stored if heights.get(row["clip_id"], row["height"]) < row["height"]]
    assert any(0 < row["copied_s"] < row["duration_s"] for row in cropped), "the sample must have such a clip"

    assert of_dataset(dataset) == approximately(answers["dataset"])
    run("export", dataset, "--decision", "cropped", "--verify")
    assert of_shards(shards) == approximately(answers["shards"])
    shutil.rmtree(shards)
    run("export", dataset, "--decision", "cropped")
    assert of_shards(shards) == approximately(answers["shards"])


def test_an_interrupted_run_ends_with_the_same_averages(place: Path) -> None:
    run("train", place / "run.yaml")
    start, now = trained_weights(place / "model"), trained_weights(place / "run/01-squares/model")
    expected = load_file(place / "averages.safetensors")
    learned = sum((expected[name] - start[name]).abs().sum() for name in start)
    error = sum((expected[name] - now[name]).abs().sum() for name in start)
    assert error < 0.002 * learned


def test_a_queued_run_keeps_its_place_and_its_dataset_and_trains(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ray, data = FakeRay(), place / "service/data"
    jobs = Jobs(str(data), ray, InputPolicy.of([str(place / "model")]))
    jobs.tick()
    assert jobs.get("queued").waits_for == "waits for the queue, which ann has paused"
    assert [holder.id for holder in jobs.holders("finished")] == ["run:queued"]
    jobs.unpause("ann")
    jobs.tick()
    assert ray.runs == [((data / "queued/run.yaml").read_text(), "1:2", False)]
    monkeypatch.setenv(VARIABLE, ray.environments[0][VARIABLE])
    assert f"done: {data}/queued/01-squares/model" in run("train", data / "queued/run.yaml")
