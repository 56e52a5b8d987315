"""`clipmill score`: what it adds to a dataset is what a job with the models on from the start would have had."""

import shlex
import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pytest
import yaml
from click.testing import CliRunner, Result

import pipelines.job.curate
from curation.dataset import schema
from curation.dataset.segment import parquet_bytes
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import by_stage, given_by
from pipelines.api.whole_job import curate, score
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import bounds_of, outdated, read_decision
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.commands.main import main
from pipelines.errors import Refused
from pipelines.job.output import locked
from pipelines.spec import Spec, parse_spec
from pipelines.spec.changes import resolve
from pipelines.spec.presets import with_preset
from pipelines.store import small_sources
from pipelines.store.missing_scores import Measure
from tests.media import film, small_bikes
from tests.pipelines.decisions import decide
from tests.pipelines.job.in_process import InProcess, in_process
from tests.pipelines.job.jobs import content, end_before_decision
from tests.pipelines.job.kill_points import before_each_change
from workers.scoring import ScorerActor

OFF = {"scores": {"motion": "off", "text": "off"}}
MOTION = {"scores": {"motion": "coarse", "text": "off"}}
ON = MOTION | {"models": {"roles": {"similarity": "clip_vit_b32_openai", "aesthetic": "live_niqe"}}}


def job(out: Path, **changes: Any) -> Spec:
    data = {"input": {"uris": [str(small_bikes()), str(film("carphone_pristine.mp4"))]}, "output": str(out)}
    return parse_spec(data | {"clips": {"min": "1 s", "max": "4 s"}, "decision": {"preset": "none"}} | changes, "test")


@pytest.fixture
def here() -> Iterator[InProcess]:
    with in_process() as found:
        yield found


@pytest.fixture(scope="module")
def plain(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A dataset without any scores."""
    out = tmp_path_factory.mktemp("plain") / "out"
    with in_process():
        curate(job(out, **OFF))
    return out


@pytest.fixture
def dataset(plain: Path, tmp_path: Path) -> Dataset:
    """A copy of it."""
    return Dataset(shutil.copytree(plain, tmp_path / "out"))


def clipmill(*arguments: object) -> Result:
    return CliRunner().invoke(main, [str(each) for each in arguments])


def rows(dataset: Dataset) -> dict[str, dict[str, Any]]:
    return {row["clip_id"]: row for row in dataset.clips().to_pylist()}


def without_pointers(row: dict[str, Any]) -> dict[str, Any]:
    """A thumbnail is from the clean range, so its size and the places in the tar depend on the scores."""
    return {name: row[name] for name in row.keys() - set(schema.POINTERS)}


def test_clips_get_the_same_scores_in_a_pool_that_only_inspects(here: InProcess, tmp_path: Path) -> None:
    small = MOTION | {"input": {"uris": [str(small_bikes())]}}
    apart = job(tmp_path / "apart", **small, resources={"inspect": {"actors": 1}})
    assert list(by_stage(apart.scoring_tasks())) == ["inspect"]
    found, expected = rows(curate(apart)), rows(curate(job(tmp_path / "together", **small)))
    assert found == expected


@pytest.mark.long
def test_scores_that_come_later_are_those_of_a_job_that_had_them_on(
    here: InProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With real models, and a film that is large enough for them."""
    large = {"input": {"uris": [str(film("bikes.mp4")), str(film("carphone_pristine.mp4"))]}}
    dataset = curate(job(tmp_path / "out", **OFF, **large))
    spec, before = job(dataset.storage.local(), **ON, **large), rows(dataset)
    score(spec)
    whole = rows(curate(job(tmp_path / "whole", **ON, **large)))
    after = rows(dataset)
    assert after.keys() == whole.keys()
    for clip_id, row in after.items():
        assert {name: row[name] for name in schema.POINTERS} == {
            name: before[clip_id][name] for name in schema.POINTERS
        }
        assert without_pointers(row) == without_pointers(whole[clip_id])
    assert 0 < sum(row["copied_s"] < row["duration_s"] for row in after.values()) < len(after)
    assert {row["near_duplicate_model"] for row in after.values()} == {whole[clip_id]["embedding_model"]}
    assert all(row["images_s"] > 0 for row in dataset.sources().to_pylist())
    assert "<code>niqe</code></h3>" in dataset.storage.read("report.html").decode()

    def work(*_: Any) -> None:
        raise AssertionError("clips were curated or scored again")

    monkeypatch.setattr(pipelines.job.curate, "_curate_sources", work)
    monkeypatch.setattr("pipelines.job.score.score_clips", work)
    done = content(dataset)
    curate(spec)
    assert content(dataset) == done
    score(spec)
    assert content(dataset) == done


@pytest.mark.long
def test_no_kill_loses_a_score_or_has_it_measured_twice(
    plain: Path, here: InProcess, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Killed at every change to the dataset, before it or after it, and run again."""

    def measure(_: object, clips: list[FinishedClip]) -> None:
        for clip in clips:
            clip.row |= {"motion_coarse": float(len(clip.data)), "motion_coarse_model": "farneback"}

    monkeypatch.setattr(ScorerActor, "apply", measure)
    monkeypatch.setattr("pipelines.job.score.told", lambda *_: nullcontext())
    end_before_decision(monkeypatch)  # tested with jobs
    monkeypatch.setattr(
        "pipelines.job._stored_clips.measures_of_tasks",
        lambda *_, **__: {"motion_coarse": Measure("motion", "farneback")},
    )

    def run(out: Path) -> None:
        score(job(out, **MOTION, resources={"segment": "10 MB"}))

    out, clips = shutil.copytree(plain, tmp_path / "out"), Dataset(plain).clips(["clip_id"])["clip_id"].to_pylist()
    moments: list[tuple[Path, list[str]]] = []  # with the clips whose scores are stored

    def keep() -> None:
        moments.append((shutil.copytree(out, tmp_path / str(len(moments))), here.stored[:]))

    with before_each_change(keep):
        run(out)
    keep()
    assert here.stored == clips
    undisturbed = content(Dataset(out))
    assert len(moments) > 15
    for moment, here.stored in moments:
        assert Dataset(moment).clips(["clip_id"])["clip_id"].to_pylist() == clips  # each once, for a reader
        run(moment)
        assert len(here.stored) == len(set(here.stored))
        assert content(Dataset(moment)) == undisturbed


@pytest.mark.long
def test_scores_that_are_turned_on_say_how_they_get_the_filters_of_a_job_that_had_them(here, tmp_path: Path) -> None:
    small, out = {"input": {"uris": [str(small_bikes())]}, "decision": {"preset": "clean"}}, tmp_path / "out"
    curate(job(out, **OFF, **small))
    assert f"run `clipmill curate -o {out} --add`" in clipmill("score", out, "--set", "scores.motion=coarse").output
    assert clipmill("curate", "-o", out, "--add").exit_code == 0
    assert "keeps its verdicts" not in clipmill("score", out).output
    whole = curate(job(tmp_path / "whole", **MOTION, **small))
    assert read_decision(Dataset(out), "default")["clips"] == read_decision(whole, "default")["clips"]


@pytest.mark.long
def test_only_what_a_decision_keeps_then_the_rest(dataset: Dataset, here: InProcess) -> None:
    root = dataset.storage.local()
    decide(dataset, {}, "all")
    lengths = sorted(dataset.clips(["duration_s"])["duration_s"].to_pylist())
    ids = [row["clip_id"] for row in dataset.clips().to_pylist() if row["duration_s"] >= lengths[3]]
    table = dataset.read_table("decisions/all.parquet")
    keep = pa.array([each in ids for each in table["clip_id"].to_pylist()])
    table = table.set_column(table.schema.names.index("keep"), "keep", keep)
    table = table.filter(pc.field("clip_id") != next(each for each in rows(dataset) if each not in ids))
    dataset.storage.write("decisions/long.parquet", parquet_bytes(table))
    result = clipmill("score", root, "--set", "scores.motion=coarse", "--decision", "long")
    assert result.exit_code == 0, result.output
    assert "left out (1): clips that came after the decision was made" in result.output
    assert sorted(here.stored) == sorted(ids)
    scored = {clip_id for clip_id, row in rows(dataset).items() if row["motion_coarse"] is not None}
    assert scored == set(ids)
    assert yaml.safe_load((root / "job.yaml").read_text())["scores"]["motion"] == "coarse"
    assert clipmill("score", root).exit_code == 0  # what the job asks for, by now
    assert sorted(here.stored) == sorted(rows(dataset))


@pytest.mark.long
def test_scores_of_another_model_are_measured_again_and_decisions_know(dataset: Dataset, here: InProcess) -> None:
    spec = job(dataset.storage.local(), **MOTION)
    score(spec)
    measured, here.stored = rows(dataset), []
    clips = dataset.read_table("clips/part-00000.parquet")
    for name, value in (("motion_coarse_model", "older"), ("motion_coarse", 1.0), ("frozen", 0.5)):
        field = clips.schema.field(name)
        clips = clips.set_column(clips.schema.names.index(name), field, pa.array([value] * len(clips), field.type))
    dataset.storage.write("clips/part-00000.parquet", parquet_bytes(clips))
    for name in ("default", "other"):
        decide(dataset, {"motion.coarse": {"min": 0.5}}, name)
    score(spec)
    assert sorted(here.stored) == sorted(measured)
    for clip_id, row in rows(dataset).items():  # `frozen` comes from the same frames, but was not asked for
        assert row == measured[clip_id] | {"frozen": 0.5}
    scores = Snapshot(dataset)
    decisions = {name: read_decision(dataset, name) for name in ("default", "other")}
    stale = {name: outdated(scores, bounds_of(scores, each), each) for name, each in decisions.items()}
    assert stale == {"default": False, "other": True}
    assert decisions["default"]["rules"]["motion.coarse"]["rule"]["min"] == 0.5  # its own rules, not the job's


@pytest.mark.long
def test_clips_that_cannot_be_scored_say_why_and_are_tried_again(
    here: InProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(small_sources, "SMALL", 0)  # each film in a file of its own
    end_before_decision(monkeypatch)  # tested with jobs
    dataset = curate(job(tmp_path / "out", **OFF))
    spec = job(dataset.storage.local(), **MOTION, resources={"attempts": 2})
    (first, _), (second, _) = Counter(dataset.clips()["media_file"].to_pylist()).most_common()
    here.deadly = lambda name: first.split("-")[1] in name
    media = dataset.storage.local("media") / second
    media.rename(media.with_suffix(".kept"))
    media.mkdir()
    said = clipmill("score", dataset, "--set", "scores.motion=coarse")
    assert "left out (2): clips whose files are no longer in media/" in said.output
    media.rmdir()
    media.write_bytes(b"")
    score(spec)
    errors = {row["media_file"]: row["motion_coarse_error"] for row in dataset.clips().to_pylist()}
    assert errors[first] == "crashed: the worker process died 2 times on a batch of clips"
    assert errors[second].startswith(f"media_unreadable: {second} ends before byte ")
    media.with_suffix(".kept").rename(media)
    here.deadly = lambda name: False
    score(spec)
    assert dataset.clips()["motion_coarse_error"].null_count == len(rows(dataset))


@pytest.mark.long
def test_a_video_that_kills_its_worker_does_not_fail_those_in_its_batch(
    here: InProcess, dataset: Dataset, monkeypatch: pytest.MonkeyPatch
) -> None:
    end_before_decision(monkeypatch)
    monkeypatch.setattr("pipelines.store.unscored._FEWEST_AT_ONCE", 64)
    monkeypatch.setattr("pipelines.job._stored_clips.expensive_columns", given_by)  # so that videos share a batch
    assert len(pc.unique(dataset.clips()["media_file"])) == 1
    fatal = dataset.clips()["source_id"][0].as_py()
    here.deadly = lambda name: fatal in name  # a batch is named after its first video
    score(job(dataset.storage.local(), **MOTION))
    assert all((row["motion_coarse"] is None) == (row["source_id"] == fatal) for row in rows(dataset).values())


def refused(*arguments: object) -> str:
    result = clipmill(*arguments)
    assert result.exit_code == 2, result.output
    assert result.output.count("\n") == 1
    return result.output


def test_what_cannot_be_done_is_one_line(dataset: Dataset, here: InProcess, tmp_path: Path) -> None:
    root = dataset.storage.local()
    assert f"{tmp_path} is not a dataset: it has no job.yaml" in refused("score", tmp_path)
    assert "no decision called 'best'; there are: default" in refused("score", root, "--decision", "best")
    assert "only keys of scores, models, resources" in refused("score", root, "--set", "clips.mode=exact")
    assert "job.yaml: models.profile: " in refused("score", root, "--set", "models.profile=of")
    weights = ["--set", "models.roles.flow={implementation: raft_small, weights: /no/such.pth}"]
    assert "correct models.roles.flow" in refused("score", root, *weights)
    with locked(dataset.storage):
        assert "another clipmill is writing to it now" in refused("score", root, "--set", "scores.motion=coarse")
    assert "nothing to score: 7 of 7 clips have all of these scores" in clipmill("score", root).output
    assert not here.stored


def test_curate_names_the_command_that_adds_what_a_dataset_lacks(dataset: Dataset, here: InProcess) -> None:
    root = dataset.storage.local()
    roles = {"nsfw": "open_nsfw", "similarity": {"implementation": "clip_vit_b32_openai", "batch": 4}}
    spec = job(root, scores={"motion": "coarse", "text": "ppocr"}, models={"roles": roles})
    with pytest.raises(Refused) as refusal:
        curate(spec)
    said, command = str(refusal.value).split("; add them with: clipmill ")
    assert said == f"{root} holds this job without some of its scores"
    _, _, *options = shlex.split(command)
    assert resolve(str(root), tuple(options[1::2])) == with_preset(spec)
    with pytest.raises(Refused, match="holds another job"):  # that is not all that differs
        curate(spec.model_copy(update={"clips": spec.clips.model_copy(update={"max": 5.0})}))


@pytest.mark.long
def test_a_dataset_on_an_object_store(dataset: Dataset, here: InProcess, s3: Any) -> None:
    s3.put(dataset.storage.root, "films/scored", recursive=True)
    result = clipmill("score", "s3://films/scored", "--set", "scores.motion=coarse")
    assert result.exit_code == 0, result.output
    score(job(dataset.storage.local(), **MOTION))
    assert rows(Dataset("s3://films/scored")) == rows(dataset)
    assert s3.ls("films/scored/clips", detail=False) == ["films/scored/clips/part-00000.parquet"]
