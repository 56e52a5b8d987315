"""Score clips that a dataset holds: all of `clipmill score`, and the second pass of `clipmill curate`."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any

import pyarrow as pa

from curation.dataset.segment import write_scored
from curation.scoring.plan import Task, expensive_columns, given_by, only
from curation.scoring.scorer import INSPECT
from curation.weights.retired import EARLIER_VERSIONS, plain_version
from pipelines.catalog.dataset import Dataset
from pipelines.job.execution.work import on_clips, why_failed
from pipelines.job.execution.workplace import Work, Workplace
from pipelines.job.status.live import Progress
from pipelines.spec import Spec
from pipelines.store.missing_scores import measures_of_tasks
from pipelines.store.scored import take_in
from pipelines.store.unscored import Only, StoredSegment, Unscored, mismatched_clips

Decided = Iterable[pa.Table] | None
"""`clip_id` and `keep` in parts, where only kept clips count."""


def unscored_clips(spec: Spec, dataset: Dataset, tasks: Sequence[Task], decided: Decided) -> Unscored:
    """The clips that lack columns of these tasks."""
    return _unscored(spec, dataset, tasks, decided, crop_limit=spec.crop_limit())


def unscored_or_stale(
    spec: Spec,
    dataset: Dataset,
    decided: Decided,
    crop_limit: float | None,
    only_clips: Only = None,
    columns: Sequence[str] | None = None,
) -> Unscored:
    """The clips that lack these columns, by default any of the spec, or whose scores saw another crop than this limit
    gives."""
    tasks = spec.scoring_tasks() if columns is None else only(spec.scoring_tasks(), columns)
    return _unscored(spec, dataset, tasks, decided, crop_limit=crop_limit, with_stale=True, only=only_clips)


def mismatched_transcripts(
    spec: Spec, dataset: Dataset, crop_limit: float | None, only_clips: Only = None
) -> Unscored | None:
    """The clips to transcribe again in their video's language and script, with all that is computed from the text."""
    measures = measures_of_tasks(spec.scoring_tasks())
    if "transcript" not in measures:
        return None
    clips = mismatched_clips(dataset, measures["transcript"].model)
    if not clips.num_rows:
        return None
    columns = {"transcript"}
    for column, measure in measures.items():  # each comes after its inputs
        if columns.intersection(measure.inputs):
            columns.add(column)
    tasks = only(spec.scoring_tasks(), columns)
    return _unscored(spec, dataset, tasks, None, crop_limit=crop_limit, only=only_clips, again=clips)


def _unscored(spec: Spec, dataset: Dataset, tasks: Sequence[Task], decided: Decided, **options: Any) -> Unscored:
    take_in(dataset)
    named = spec.named_models()
    renewing = {each.successor for each in EARLIER_VERSIONS if named.get(each.key) == each.replacement}
    wanted = measures_of_tasks(tasks)
    wanted = {name: replace(each, renews=plain_version(each.model) in renewing) for name, each in wanted.items()}
    if spec.scores.versions.inspect != "auto":
        inspected = given_by(task for task in tasks if task.stage == INSPECT) - {"continuity"}  # it saw the video
        wanted = {name: replace(each, renews_all=name in inspected) for name, each in wanted.items()}
    return Unscored(dataset, wanted, decided, spec.resources.segment, spec.extra_schema(), **options)


def score_clips(
    spec: Spec,
    dataset: Dataset,
    unscored: Unscored,
    place: Workplace,
    progress: Progress,
    show: Callable[[Progress], None],
) -> None:
    """Give the clips what they lack."""
    progress.start_counting("clips", "scoring", sum(part.clips for part in unscored.parts))
    progress.bytes = sum(part.bytes for part in unscored.parts)
    for part in unscored.parts:
        work = on_clips(spec, only(spec.scoring_tasks(), part.columns), dataset.storage.uri, unscored.crop_limit)
        place.check(work.tasks)
        if "embedding" in part.columns and len(unscored.parts) == len(part.columns) == 1:  # as for a first concept
            progress.stage = f"embedding with {spec.choices()['similarity'].implementation.name}"
        show(progress)
        is_expensive = expensive_columns(spec.scoring_tasks()).issuperset(part.columns)
        waiting: Iterable[StoredSegment] = unscored.segments(part, across_sources=is_expensive)
        while waiting:
            one_source_each: list[StoredSegment] = []
            for segment, failure in _outcomes(spec, place, work, waiting, part.clips, progress, show):
                if failure and len(set(segment.source_ids)) > 1:  # one video must not fail the clips of the others
                    one_source_each += unscored.by_source(segment)
                    continue
                if failure:
                    failed = unscored.failed(segment, part, failure)
                    write_scored(dataset.storage, segment.name, failed, segment.source_ids, {})
                    progress.failed += len(segment.clip_ids)
                progress.count_scored(len(segment.clip_ids), segment.bytes)
            waiting = one_source_each
    progress.stage = "compacting"
    show(progress)
    take_in(dataset)


def _outcomes(
    spec: Spec,
    place: Workplace,
    work: Work,
    segments: Iterable[StoredSegment],
    clips: int,
    progress: Progress,
    show: Callable[[Progress], None],
) -> Iterator[tuple[StoredSegment, str | None]]:
    """Score the segments. Yields each when it is over, with why it has failed, or None if its scores are stored."""
    running: dict[str, StoredSegment] = {}

    def items() -> Iterator[tuple[str, pa.Table]]:
        for segment in segments:
            running[segment.name] = segment
            yield segment.name, segment.message

    for kind, name, note in place.run(work, items(), clips, progress.bytes):
        if kind == "receipt" and name in running:
            yield running.pop(name), None
        elif kind in ("report", "crashed", "out_of_memory", "timeout") and name in running:
            reason = note.get("reason") or f"{kind}: {why_failed(kind, spec.resources, 'a batch of clips')}"
            yield running.pop(name), reason
        show(progress)
