"""What a release stored opens whole, and is gone on with: datasets, decisions, shards, models, training runs, jobs."""

import io
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
import webdataset
import yaml
from click.testing import CliRunner
from fastapi import FastAPI
from starlette.testclient import TestClient

from curation.fetch.input_policy import InputPolicy
from curation.rules.rules import parse_rules
from curation.weights.registry import name_of
from curation.weights.retired import retired_model
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_rows
from pipelines.commands.main import main
from pipelines.dashboard.common.registry import Registry, Runs
from pipelines.dashboard.run.routes import run_routes
from pipelines.service.app import create_app
from pipelines.service.auth.tokens import TokenStore
from pipelines.service.jobs.manager import Jobs
from pipelines.spec import Spec
from tests import media
from tests.curation import tiny_siglip
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.job.in_process import in_process
from tests.stored.answers import of_frames
from tests.stored.stored import ARCHIVES, NEWEST, SAMPLE, unpacked

WITH_ALL_SCORES = ("3bdbaa6", "8a85009")  # releases after which no default score was added


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Each test gets the first release and the newest in CI. The rest of the matrix is long."""
    if "place" not in metafunc.fixturenames or metafunc.definition.get_closest_marker("parametrize"):
        return
    metafunc.parametrize("place", releases(), indirect=True)


def releases(also_in_ci: str = "") -> list[Any]:
    cases = []
    for archive in ARCHIVES:
        name = archive.name.partition(".")[0]
        is_in_ci = archive in (ARCHIVES[0], NEWEST) or name == also_in_ci
        cases.append(pytest.param(archive, id=name, marks=() if is_in_ci else pytest.mark.long))
    return cases


@pytest.fixture
def place(request: pytest.FixtureRequest) -> Iterator[Path]:
    """The folder in which a release stored all this, as it left it."""
    with unpacked(request.param) as folder:
        yield folder


def clipmill(*arguments: object) -> str:
    """What a command prints; it must succeed."""
    found = CliRunner().invoke(main, [str(each) for each in arguments])
    assert found.exit_code == 0, found.output
    return found.output


def clips(folder: Path) -> dict[str, tuple[dict[str, Any], bytes]]:
    """Row and film of every clip of a dataset, by its id."""
    dataset = Dataset(folder)
    rows = dataset.clips().to_pylist()
    found = {row["clip_id"]: (row, dataset.clip_bytes(row)) for row in rows}
    assert len(found) == len(rows), "a clip is there twice"
    return found


def same(before: Any, now: Any) -> bool:
    """Whether everything that was known is still known, and the same. There may be more."""
    if isinstance(before, dict):
        return isinstance(now, dict) and all(key in now and same(value, now[key]) for key, value in before.items())
    if isinstance(before, list):
        return isinstance(now, list) and len(before) == len(now) and all(map(same, before, now))
    return bool(before == pytest.approx(now, rel=1e-6)) if isinstance(before, float) else bool(before == now)


def test_a_finished_job_run_again_changes_no_clip(place: Path) -> None:
    before = clips(place / "dataset")
    verdicts = read_rows(Dataset(place / "dataset"), "default", ["clip_id", "keep"])
    clipmill("curate", place / "job.yaml")
    assert same(before, clips(place / "dataset"))
    assert read_rows(Dataset(place / "dataset"), "default", ["clip_id", "keep"]).to_pylist() == verdicts.to_pylist()


@pytest.mark.usefixtures("without_jump_cuts")
def test_a_stopped_job_is_carried_on_and_keeps_what_it_had(place: Path) -> None:
    before, whole = clips(place / "stopped"), clips(place / "dataset")
    assert 0 < len(before) < len(whole)
    with in_process():
        clipmill("curate", place / "stopped" / "job.yaml")
    now = clips(place / "stopped")
    assert same({name: film for name, (_, film) in before.items()}, {name: film for name, (_, film) in now.items()})
    assert now.keys() == whole.keys()
    assert Dataset(place / "stopped").sources()["status"].to_pylist() == ["ok"] * len(list(place.glob("films/*")))
    for _, film in now.values():
        with av.open(io.BytesIO(film)) as container:
            assert sum(1 for _ in container.decode(video=0)) > 0


def test_a_dataset_goes_on_with_the_models_that_its_profile_had(
    place: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    """Two spaces of embeddings could not be compared: those of `offline` are by another model today.

    Where the dataset's model is retired, no model runs.
    """
    dataset, asked = place / "dataset", (place / "dataset/job.yaml").read_text()
    (model,) = set(Dataset(dataset).clips()["embedding_model"].to_pylist())
    (niqe,) = set(Dataset(dataset).clips()["niqe_model"].to_pylist())
    model, niqe = (None if retired_model(each) else each for each in (model, niqe))
    used: list[str | None] = []

    def work(spec: Spec, *_: Any, **__: Any) -> None:
        names = {role: name_of(choice) for role, choice in spec.choices().items()}
        used.append(names.get("similarity"))
        assert names.get("aesthetic") == niqe

    monkeypatch.setattr("pipelines.job.curate._curate_sources", work)
    monkeypatch.setattr("pipelines.job.score.score_clips", work)
    shutil.copy(media.film("bikes.mp4"), place / "films")
    clipmill("curate", place / "job.yaml")
    assert used == [model]
    clipmill("score", dataset)  # the scores that came or changed after the release
    may_lack_none = request.node.callspec.params["place"].name.startswith(WITH_ALL_SCORES)
    assert used == [model, model] or (may_lack_none and used == [model])
    assert same(yaml.safe_load(asked)["models"], yaml.safe_load((dataset / "job.yaml").read_text())["models"])
    assert ("searched in captions" in clipmill("find", dataset, "a square", "-n", 1)) == (model is None)
    other = {"implementation": "siglip2_b16", "weights": str(tiny_siglip.folder(place / "siglip"))}
    clipmill("score", dataset, "--set", f"models.roles.similarity={json.dumps(other)}")
    assert used[-1].startswith("siglip2_b16@")


def by_name(statistics: Path) -> dict[str, Any]:
    """The statistics with each correlation under its two scores' names, and without the scores' descriptions."""
    found = json.loads(statistics.read_text())
    names, matrix = found["correlations"].pop("scores"), found["correlations"]["pearson"]
    found["correlations"]["pearson"] = {
        name: dict(zip(names, row, strict=True)) for name, row in zip(names, matrix, strict=True)
    }
    for score in found["scores"].values():
        assert score.pop("doc")
        score["unit"] = score["unit"].replace("share of", "fraction of")  # the same unit, reworded
    for step in found["funnel"]["steps"]:
        step.pop("doc", None)
    return found


def test_a_decision_keeps_the_same_clips_and_its_statistics(place: Path, clip_count: int) -> None:
    dataset, statistics = place / "dataset", place / "dataset/statistics/moving.json"
    clipmill("decide", dataset, "--rules", place / "rules.yaml", "--name", "again")
    found = json.loads(clipmill("diff", dataset, "moving", "again", "--json"))
    assert (found["both"], found["only_first"], found["only_second"]) == (clip_count - 2, 0, 0)
    before = by_name(statistics)
    clipmill("report", dataset, "--decision", "moving")
    now = by_name(statistics)
    assert [key for key in before if not same(before[key], now.get(key))] == []


def test_the_dashboard_says_what_other_thresholds_would_keep(place: Path, clip_count: int) -> None:
    dataset = Registry([str(place / "dataset")]).get("dataset")
    assert dataset is not None
    assert dataset.decisions() == ["default", "moving"]
    for share, kept in (("0%", clip_count), ("50%", clip_count - 3)):
        answer = dataset.what_if(parse_rules({"motion.coarse": {"drop_lowest": share}}))
        assert answer.funnel["steps"][-1]["clips"] == kept


@pytest.mark.parametrize("place", releases(also_in_ci="215dd8e"), indirect=True)
def test_exported_shards_open_in_webdataset_and_in_the_trainer(place: Path) -> None:
    shards = place / "dataset/shards/default"
    samples = list(webdataset.WebDataset(str(shards / "000000.tar"), shardshuffle=False))
    assert {sample["__key__"]: sample["mp4"] for sample in samples} == {
        name: film for name, (_, film) in clips(place / "dataset").items()
    }
    assert f"{len(samples)} samples" in clipmill("train", "validate", place / "run.yaml")
    clipmill("export", place / "dataset", "--verify")


def test_a_model_makes_the_same_video_from_the_same_seed(place: Path) -> None:
    clipmill("sample", *SAMPLE, "-o", place / "now")
    before, now = (of_frames(place / folder) for folder in ("sampled", "now"))
    assert before.shape == now.shape
    assert np.abs(before - now).max() <= 2, "of 255; processors round differently"


def test_a_training_run_opens_in_the_dashboard(place: Path) -> None:
    app = FastAPI()
    app.include_router(run_routes(Runs([str(place / "run")]), Registry([]), "", ""))
    client, lines = TestClient(app), (place / "run/01-squares/metrics.jsonl").read_text().splitlines()
    assert client.get("/r/run/status").json()["step"] == len(lines)
    drawn = client.get("/r/run/curves?stage=1").json()["own"]["loss"]["peaks"]
    assert [loss for _, loss in drawn] == pytest.approx([json.loads(line)["loss"] for line in lines], rel=1e-4)
    about_step = "2 clips" if (place / "run/01-squares/batches").exists() else "were not recorded"  # before 0.9
    assert about_step in client.get("/r/run/step?stage=1&step=1").json()["about"]
    assert client.get("/r/run/data?stage=1&other=run").is_success


def test_a_training_run_goes_on_from_its_step_to_its_end(place: Path) -> None:
    """By the same losses as if it had never been stopped."""
    log = place / "run/01-squares/metrics.jsonl"
    before = log.read_text()
    clipmill("train", place / "run.yaml")
    assert log.read_text().startswith(before)
    now, expected = (
        [json.loads(line) for line in path.read_text().splitlines()] for path in (log, place / "run-to-its-end.jsonl")
    )
    assert [each["step"] for each in now] == list(range(1, 9))
    assert [each["loss"] for each in now] == pytest.approx([each["loss"] for each in expected], rel=1e-3)
    image = [str(place / "run/01-squares/model") if each == str(place / "model") else each for each in SAMPLE]
    clipmill("sample", *image, "-o", place / "trained")


with_service = pytest.mark.parametrize(
    "place", [each for each in ARCHIVES if "215dd8e" not in each.name], indirect=True, ids=lambda path: path.name[:7]
)
"""The sample of 215dd8e has no `service/`."""


@with_service
def test_a_service_shows_its_jobs_and_resumes_them(place: Path, clip_count: int) -> None:
    ray = FakeRay()
    jobs = Jobs(str(place / "service/data"), ray, InputPolicy.of([str(place / "films")]))
    http = TestClient(create_app(jobs, None, dashboard=False), base_url="http://127.0.0.1:8080")
    found = {job["id"]: job for job in http.get("/api/jobs").json()}
    states = {"finished": "succeeded", "stopped": "cancelled", "failed": "failed"}
    assert {name: job["state"] for name, job in found.items()} == states
    assert "no column 'uri'" in found["failed"]["message"]
    progress = http.get("/api/jobs/finished/progress").json()
    assert (progress["sources_done"], progress["clips"]) == (3, clip_count)
    assert f"{clip_count} clips" in http.get("/api/jobs/finished/logs").text
    assert http.post("/api/jobs/stopped/resume").json()["state"] == "queued"
    jobs.tick()
    assert http.get("/api/jobs/stopped").json()["state"] == "starting"
    assert [spec.output for spec in ray.specs] == [str(place / "service/data/stopped")]


@with_service
def test_a_token_still_opens_the_service(place: Path) -> None:
    who = TokenStore(place / "service/tokens.json").who((place / "service/token.txt").read_text().strip())
    assert who is not None
    assert (who.name, who.role) == ("ann", "submit")
