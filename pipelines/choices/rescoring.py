"""Score a clip as soon as it is corrected, so that the filters judge the frames that it has now.

Only the scores of a default job are measured here, in this process. `clipmill score` measures the others.
"""

import logging
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

import pyarrow as pa

from curation.clips.correction import CORRECTION, correction_of
from curation.rules.repairs import limit_of
from curation.scorers import checks
from curation.scoring.plan import Task, given_by, only
from curation.scoring.scorer import INSPECT
from curation.weights.implementations import CHECK_MODEL
from curation.weights.packaged import WeightsUnavailable
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import names, read_decision
from pipelines.catalog.queries.cache import Catalog
from pipelines.catalog.rows.corrected_rows import corrected_rows_of
from pipelines.catalog.rows.corrected_scores import add_scores
from pipelines.catalog.rows.parts import is_large
from pipelines.choices.clip_changes import changing
from pipelines.choices.writes import judge_corrected
from pipelines.job.execution.work import on_clips
from pipelines.spec import Spec, SpecError
from pipelines.spec.changes import resolve
from pipelines.spec.former_models import with_former_models
from pipelines.store.missing_scores import FAILURES, measures_of_tasks, written_columns
from pipelines.store.unscored import Unscored
from workers.child import CannotStart
from workers.wire import messages, unpack

log = logging.getLogger("clipmill.job")

_MOST_CLIPS = 10  # a person waits for them, and so does every other edit
_UNMEASURED = (*FAILURES, "too_short")


def score_corrected(catalog: Catalog, clip_ids: Sequence[str]) -> None:
    """Measure these clips again if a saved decision filters on one of their stale scores, and judge them.

    What cannot be measured stays stale. The caller is in a transaction.
    """
    dataset = catalog.dataset
    if len(clip_ids) > _MOST_CLIPS or is_large(dataset):
        return
    try:
        spec = with_former_models(resolve(str(dataset), ()))
    except SpecError:  # it has no job to tell its scorers
        return
    rows = corrected_rows_of(catalog.edits.refresh(), clip_ids, [CORRECTION])
    stale = {score for correction in map(correction_of, rows) if correction for score in correction.stale}
    cheap = [replace(task, in_reader=True) for task in spec.scoring_tasks() if _is_default(task)]
    tasks = only(cheap, stale)
    if given_by(tasks).isdisjoint(_filtered_columns(dataset)):
        return
    try:
        for scored in _measured(spec, dataset, tasks, clip_ids):
            add_scores(dataset, scored)
    except (WeightsUnavailable, CannotStart) as error:
        log.warning("the corrected clips keep their earlier scores: %s", error)
    with changing(dataset) as whole:
        judge_corrected(whole)


def _is_default(task: Task) -> bool:
    """Return whether a job without a profile has it. The checks read the embeddings, if these are of their model."""
    models = {choice.implementation.name for choice in task.choices.values()}
    is_check = models == {CHECK_MODEL.name} and task.columns[0].column in ("embedding", *checks.COLUMNS)
    return is_check or task.stage == INSPECT


def _filtered_columns(dataset: Dataset) -> set[str]:
    found: set[str] = set()
    for name in names(dataset):
        try:
            rules = read_decision(dataset, name)["rules"]
        except DatasetError:  # whatever opens it says what is wrong
            continue
        found.update("crop_area" if rule == "crop_loss" else rule.replace(".", "_") for rule in rules)
    return found


def _measured(spec: Spec, dataset: Dataset, tasks: Sequence[Task], clip_ids: Collection[str]) -> Iterator[pa.Table]:
    """Yield the new scores, without the clips that a scorer could not measure: an error would drop them."""
    crop_limit, wanted = _crop_limit(spec, dataset), measures_of_tasks(tasks)
    again = pa.table({"clip_id": list(clip_ids)})
    unscored = Unscored(dataset, wanted, None, spec.resources.segment, crop_limit=crop_limit, again=again)
    actor, arguments = on_clips(spec, tasks, dataset.storage.uri, crop_limit).reader
    reader, columns = actor(*arguments), ["clip_id", *written_columns(wanted)]
    for part in unscored.parts:
        for segment in unscored.segments(part):
            for _, _, note, clips in messages(reader(segment.message)):
                if clips is None:  # their media cannot be read
                    continue
                scored = unpack(note["source_id"], note["index"], clips)
                rows = [clip.row for clip in scored.clips if not _has_failed(clip.row, wanted)]
                yield pa.Table.from_pylist(rows, pa.schema(map(scored.schema.field, columns)))


def _has_failed(row: dict[str, object], columns: Collection[str]) -> bool:
    return any(str(row.get(f"{column}_error")).startswith(_UNMEASURED) for column in columns)


def _crop_limit(spec: Spec, dataset: Dataset) -> float | None:
    """That of the job's decision, as for `clipmill score`."""
    try:
        return limit_of(read_decision(dataset, spec.decision.name))
    except DatasetError:
        return spec.crop_limit()
