"""Small jobs: films for them, their specs, and what of their datasets must not depend on how they went."""

from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from pipelines.api import whole_job
from pipelines.catalog.dataset import Dataset
from pipelines.job import closing
from pipelines.job.execution.executor import Stage
from pipelines.job.execution.workplace import Work
from pipelines.spec import Spec, parse_spec
from pipelines.store.commit import TIMINGS
from tests.media import Shot, make_film


def write_short_films(folder: Path, number: int) -> Path:
    """Short films of one shot, each of another length, so that they are not duplicates."""
    folder.mkdir(parents=True)
    for k in range(number):
        make_film(folder / f"{k:03d}.mp4", [Shot("bikes.1", 30 + k)], size=(128, 72))
    return folder


def write_distinct_videos(folder: Path, number: int) -> Path:
    """Up to five short videos that share no footage, so that a takedown of one is complete."""
    folder.mkdir(parents=True)
    for k, piece in enumerate(("bikes.1", "bunny", "carphone", "bikes.2", "bikes.4")[:number]):
        make_film(folder / f"{k:03d}.mp4", [Shot(piece, 30 + k)], size=(128, 72))
    return folder


def job(folder: Path | str, out: Path | str, **changes: Any) -> Spec:
    """Clips of one to four seconds and their motion, no text. No preset: it would drop many tiny clips."""
    data: dict[str, Any] = {"input": {"uris": [str(folder)]}, "output": str(out), "scores": {"text": "off"}}
    data |= {"clips": {"min": "1 s", "max": "4 s"}} | changes
    return parse_spec(data | {"decision": {"preset": "none", **data.get("decision", {})}}, "test")


def rows(dataset: Dataset) -> dict[str, dict[str, Any]]:
    """The rows of its sources by file name."""
    return {row["source_uri"].rpartition("/")[2]: row for row in dataset.sources().to_pylist()}


def content(dataset: Dataset) -> dict[str, Any]:
    """Everything of a dataset that must not depend on how the job went."""
    root = dataset.storage.local()
    files: dict[str, Any] = {
        str(path.relative_to(root)): path.read_bytes()
        for path in sorted(root.rglob("*"))
        if path.is_file() and path.relative_to(root).parts[0] in ("clips", "media", "shards", "decisions")
    }
    files["sources/"] = dataset.part_files("sources")
    files["sources"] = without_timings(dataset.sources())
    return files


def add_stage(monkeypatch: Any, stage: Stage) -> None:
    """Give every job one more stage, before its writer."""
    original = Work.stages

    def stages(*arguments: Any) -> list[Stage]:
        *others, writer = original(*arguments)
        return [*others, stage, writer]

    monkeypatch.setattr(Work, "stages", stages)


def end_before_decision(monkeypatch: pytest.MonkeyPatch, error: type[BaseException] | None = None) -> None:
    """Let `curate` and `score` write no decision, shards, report or index, and raise `error` instead."""

    def end(_: object) -> None:
        if error:
            raise error

    for name in ("AFTER_LAST_VIDEO", "AFTER_LAST_SCORE"):
        steps = getattr(whole_job, name)
        if closing.decide in steps:
            monkeypatch.setattr(whole_job, name, (*steps[: steps.index(closing.decide)], end))


def without_timings(sources: pa.Table) -> pa.Table:
    """The part of `sources` that two runs of a job agree in."""
    measured = (*TIMINGS, "by_scorer_s", "file_version", "host")
    return sources.drop_columns([name for name in measured if name in sources.column_names])


def seconds_close(sources: pa.Table) -> bool:
    """Whether seconds in equal seconds kept and lost, for every source."""
    lost = [sources[name] for name in ("lost_transition_s", "lost_short_s", "lost_keyframe_s", "lost_error_s")]
    total = sources["kept_s"]
    for column in lost:
        total = pc.add(total, column)
    gap = pc.max(pc.abs(pc.subtract(total, sources["duration_s"]))).as_py()
    return gap is None or gap < 1e-6
