"""After `clips.min` was lowered, add the shots that were too short to the videos that a dataset has.

Each such video is searched for cuts again, and gives the clips that share no frame with its stored ones. These are
neither cut nor scored again. A video's new row follows from all clips that it has by then, so it does not matter where
a run was killed.
"""

import json
import math
import shlex
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.plan import StoredClip
from curation.dataset.schema import MIN_CLIP, SOURCES, add_timings, scores_of
from curation.dataset.steps import discard_steps
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import decision_parts, parts_in_sql
from pipelines.catalog.tables.spill import insert, number, spilling
from pipelines.catalog.words.formatting import clip_count, count, some_of
from pipelines.catalog.words.reasons import reason_words
from pipelines.inputs.survey import Named, Survey, survey_again
from pipelines.job._source_flow import Items, Row, SourceFlow
from pipelines.job.curate import Curation, first_pass, shared_pace
from pipelines.job.execution.workplace import FEW_SOURCES, Work, Workplace
from pipelines.job.lowered_minimum import NAME, read_lowered
from pipelines.job.status.live import Progress
from pipelines.spec import Spec
from pipelines.store.commit import TIMINGS, Committer, compact

_ROUNDING_S, _CONTAINER_ROUNDING_S = 1e-6, 2e-3
_LOSSES = ("lost_short_s", "lost_transition_s", "lost_keyframe_s", "lost_error_s")
"""Where added seconds were counted so far, the most likely first. An earlier release may have found other cuts."""


class _Video(NamedTuple):
    """A source's row of `sources/`, and its rows of `clips/`."""

    row: Row
    clips: list[Row]


def add_short_shots(job: Curation) -> None:
    """If `clips.min` was lowered, give the dataset's earlier videos the shots that were too short."""
    shots = ShortShots(job.spec, job.dataset, job.progress, job.show)
    if shots.are_due:
        with shared_pace(job.named.pace, job.dataset):
            shots.add(job.named, job.place, first_pass(job.spec, job.dataset))
    with as_listed():
        discard_steps(job.dataset.storage)


def sum_up_short_shots(job: Curation) -> None:
    """Say what the decision has made of the added shots."""
    shots = ShortShots(job.spec, job.dataset, job.progress, job.show)
    if shots.are_due:
        shots.conclude()


class ShortShots:
    """The step of a job that adds them. `are_due`: whether the job's minimum was lowered."""

    def __init__(self, spec: Spec, dataset: Dataset, progress: Progress, show: Callable[[Progress], None]) -> None:
        self._spec, self._dataset, self._progress, self._show = spec, dataset, progress, show
        lowered = read_lowered(dataset.storage)
        self.are_due = lowered is not None and lowered.now_s == spec.clips.min
        self._before_s = lowered.before_s if lowered else spec.clips.min

    def add(self, named: Named, place: Workplace, work: Work) -> None:
        """Store and compact the new clips. `work` takes sources through the stages."""
        dataset, progress = self._dataset, self._progress
        compact(dataset)  # takes in what a killed run has stored
        progress.start_counting("videos", "adding short shots", sum(map(len, self._lacking(["source_uri"]))))
        progress.later = progress.sources
        for rows in self._lacking(SOURCES.names):
            videos = _with_clips(dataset, rows)
            self._run(videos, survey_again(named, videos), place, work)
        compact(dataset)  # deduplication looks at the segments of new videos only

    def conclude(self) -> None:
        """Tell the user what has become of the short shots, once the job's decision is saved."""
        self._progress.warn([_summary(self._dataset, self._spec.decision.name, self._before_s)])
        if lacking := [uri for rows in self._lacking(["source_uri"]) for uri in rows["source_uri"].to_pylist()]:
            why = "are not among the inputs or could not be read"
            self._progress.warn([f"short shots: the next run tries again the videos that {why}: {some_of(lacking)}"])
        else:
            self._dataset.storage.remove(NAME)
        self._show(self._progress)

    def _lacking(self, columns: list[str]) -> Iterator[pa.Table]:
        """Yield the rows of the videos that may have a shot to add, a file at a time."""
        min_s = self._spec.clips.min
        has_enough = (pc.field("lost_short_s") >= min_s - _CONTAINER_ROUNDING_S) & (pc.field("lost_short_s") > 0)
        had_higher = pc.field(MIN_CLIP).is_null() | (pc.field(MIN_CLIP) > min_s)
        for table in self._dataset.source_parts(list({*columns, "status", "lost_short_s", MIN_CLIP})):
            if len(rows := table.filter((pc.field("status") == "ok") & has_enough & had_higher)):
                yield rows

    def _run(self, videos: Mapping[str, _Video], todo: Survey, place: Workplace, work: Work) -> None:
        if not todo.pending:
            return
        progress, committer = self._progress, _AddingCommitter(self._dataset, videos)
        flow = SourceFlow(self._spec.resources, self._dataset.storage.uri, committer, progress)
        progress.bytes += todo.size

        def items() -> Items:
            for uri, block in flow.items(todo.pending_sources()):
                stored = [
                    StoredClip(clip["start_pts"], clip["end_pts"], clip["shot"] or 0) for clip in videos[uri].clips
                ]
                yield uri, block.append_column("stored", pa.array([json.dumps(stored)]))

        is_known = todo.pending <= FEW_SOURCES and all(size is not None for _, size in todo.todo())
        try:
            self._show(progress)
            for event in place.run(work, items(), todo.pending, todo.size if is_known else math.inf):
                flow.take(event, place.metrics)
                self._show(progress)
        finally:
            committer.flush()


class _AddingCommitter(Committer):
    """Adds what a worker reports to the row that the video has. A failure leaves that row, and so its clips, alone."""

    def __init__(self, dataset: Dataset, videos: Mapping[str, _Video]) -> None:
        super().__init__(dataset)
        self._videos = videos

    def report(self, uri: str, row: dict[str, Any], segments: int) -> dict[str, Any] | None:
        video = self._videos[uri]
        is_through = row.get(MIN_CLIP) is not None and row.get("source_id") == video.row["source_id"]
        return super().report(uri, _added(video, row) if is_through else dict(video.row), segments)


def _added(video: _Video, reported: Row) -> Row:
    """Return the row of a video that has gained the reported clips."""
    row = video.row | {MIN_CLIP: reported[MIN_CLIP], "clips": len(video.clips) + reported["clips"]}
    row["kept_s"] = sum(clip["duration_s"] for clip in video.clips) + reported["kept_s"]
    gained_s = max(0.0, row["kept_s"] - video.row["kept_s"])
    for name in _LOSSES:
        left_s = max(0.0, row[name] - gained_s)
        gained_s -= row[name] - left_s
        row[name] = left_s if left_s > _ROUNDING_S else 0.0
    row["duration_s"] += gained_s if gained_s > _ROUNDING_S else 0.0  # the losses had the container's rounding
    if row["reason"] == "no_clips" and row["clips"]:
        is_note = reported["reason"] != "no_clips"
        row |= {name: reported[name] if is_note else None for name in ("reason", "message")}
    add_timings(row, {name: reported[name] for name in TIMINGS if reported.get(name)})
    return row


def _with_clips(dataset: Dataset, sources: pa.Table) -> dict[str, _Video]:
    """Return these sources by uri."""
    clips: dict[str, list[Row]] = defaultdict(list)
    for name in dataset.part_files("clips"):
        part = dataset.clip_part(name, ["source_id", "duration_s", *StoredClip._fields])
        for clip in part.filter(pc.is_in(part["source_id"], sources["source_id"].combine_chunks())).to_pylist():
            clips[clip["source_id"]].append(clip)
    return {row["source_uri"]: _Video(row, clips[row["source_id"]]) for row in sources.to_pylist()}


def _summary(dataset: Dataset, decision: str, before_s: float) -> str:
    """Say how many clips are shorter than the former minimum, and why the decision drops any of them."""
    con = spilling()
    for name in dataset.part_files("clips"):
        part = dataset.clip_part(name, ["clip_id", "duration_s"])
        insert(con, "short", part.filter(pc.field("duration_s") < before_s - _ROUNDING_S))
    clips = number(con, "SELECT count(*) FROM short")
    said = f"short shots: added {clip_count(clips)} under {before_s:g} s; the other clips are unchanged"
    with TemporaryDirectory(prefix="clipmill-") as folder:
        decided = parts_in_sql(decision_parts(dataset, decision), folder)
        con.execute(f"CREATE TABLE dropped AS FROM {decided} SEMI JOIN short USING (clip_id) WHERE NOT keep")
    if not (dropped := number(con, "SELECT count(*) FROM dropped")):
        return said
    sql = "SELECT reason FROM (SELECT unnest(reasons) AS reason FROM dropped) GROUP BY ALL ORDER BY count(*) DESC, 1"
    known = scores_of(dataset.clip_schema())
    reasons = dict.fromkeys(reason_words(reason, known) for (reason,) in con.execute(sql).fetchall())
    way_out = shlex.join(["clipmill", "dashboard", str(dataset)])
    return f"{said}. The filters drop {count(dropped)} of the new ones ({some_of(reasons)}); keep any with: {way_out}"
