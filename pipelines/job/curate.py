"""A curation job from its spec to its report: what `clipmill curate` runs, here or on a cluster.

    preflight -> [stages -> commits] -> [short shots] -> compaction -> check -> [marks] -> [second pass]
              -> decision -> shards -> report

Every step can be killed and carried on by running the same command again: sources that are committed are skipped,
everything after them is a function of the dataset.
"""

import math
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from typing import Any

from curation.dataset.steps import discard_steps
from curation.dataset.store_cache import as_listed
from curation.decisions.rules import RulesError
from curation.fetch.pace import NOTES, Pace
from curation.scoring.plan import given_by, only
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.parts import showing
from pipelines.catalog.tables.unfinished import JOB
from pipelines.catalog.transaction import transaction
from pipelines.errors import JobFailed as JobFailed
from pipelines.inputs.downloaded import opt_out_warnings, overwritten_by_copies
from pipelines.inputs.partition import write_seen
from pipelines.inputs.sources import InputError, absolute
from pipelines.inputs.survey import Named, NoRoom, Survey, survey_again
from pipelines.job._inputs import pending_work, read_inputs, with_earlier_inputs, with_inputs
from pipelines.job._preset_rules import Gaps, find_gaps, record_left_out, without_gaps
from pipelines.job._short_shots import ShortShots
from pipelines.job._source_flow import SourceFlow
from pipelines.job._stored_clips import score_clips
from pipelines.job.custom_scorers import with_scorers
from pipelines.job.execution.outage import Outage
from pipelines.job.execution.work import on_sources
from pipelines.job.execution.workplace import FEW_SOURCES, Work, Workplace
from pipelines.job.output import job_locked, job_transaction
from pipelines.job.preflight import (
    Refused,
    check_space,
    check_weights,
    open_output,
    traceless,
)
from pipelines.job.saved_rules import SavedChanges
from pipelines.job.second_pass import deferred, job_rules, second_pass
from pipelines.job.status.live import Progress, describe, told
from pipelines.job.verify import verify
from pipelines.search.concept_columns import update_concepts
from pipelines.spec import Spec
from pipelines.spec.changes import roles_turned_off
from pipelines.spec.concepts import with_stored_concepts
from pipelines.spec.former_models import with_former_models
from pipelines.spec.presets import with_own_preset
from pipelines.store.commit import Committer, compact, duplicate_row
from pipelines.store.duplicates import near_duplicates_of
from workers.wire import Kind

_SAMPLED_INPUTS = 3  # that a node must be able to read
_FEW_FILES, _FEW_OBJECTS = 10_000, 8
_LATE_COPIES = "some copies were recognised only after their download; this run does not use their captions and columns"

Show = Callable[[Progress], None]
Message = tuple[Kind, str, dict[str, Any]]
Run = Callable[[list[str]], Iterator[Message]]
"""Takes sources through the stages; a source whose process died gives no report."""


def prepare(spec: Spec, show: Show = lambda progress: None, add: bool = False) -> tuple[Dataset, Named]:
    """All of the preflight that needs no cluster, cheapest first.

    Raises:
        Refused: one line for a person.
    """
    try:
        named = read_inputs(spec, show)
    except (InputError, NoRoom) as error:
        raise Refused(str(error)) from None
    if not named and not named.seen.inputs:  # a partition may be empty
        inside = f"{absolute(spec.output)}/"
        hidden = any(f"{absolute(uri)}/".startswith(inside) for uri in spec.input.uris)
        why = f" outside of the output folder {spec.output}, which is not searched" if hidden else ""
        others = f" ({'; '.join(named.remarks)})" if named.remarks else ""
        raise Refused(f"input: no video files in {', '.join(spec.input.uris)}{why}{others}")
    with suppress(OSError):  # of an output that open_output will refuse
        check_weights(with_former_models(spec), fetch=True)
    return Dataset(open_output(spec, add).root), named


def curate(spec: Spec, address: str | None = None, show: Show = lambda progress: None, *, add: bool = False) -> Dataset:
    """Run a job, or carry it on. Returns the finished dataset.

    `add`: the spec's inputs are added to those that its dataset has.

    Raises:
        Refused: something is wrong before work starts.
        JobFailed: the dataset could not be written to any more.
        curation.cluster.connection.ClusterError: Ray cannot be started or reached.
    """
    with traceless(spec), job_locked(spec.output):
        return _curate(with_scorers(with_stored_concepts(with_own_preset(spec))), address, show, add)


def _curate(spec: Spec, address: str | None, show: Show, add: bool) -> Dataset:
    spec, remarks = with_earlier_inputs(spec) if add else (spec, [])
    if roles := roles_turned_off(spec):
        remarks.append(
            f"models: turned off for the rest of this dataset: {', '.join(roles)}; earlier clips keep their values"
        )
    dataset, named = prepare(spec, show, add)
    named.remarks += remarks
    spec = with_former_models(spec)
    with job_transaction(dataset, resumes=[JOB]):
        try:
            with written(dataset), as_listed():
                spec = with_inputs(spec, named, dataset)
                work = pending_work(spec, named, dataset, show)
        except NoRoom as error:
            raise Refused(str(error)) from None
        check_space(dataset.storage, work.pending, work.size)
        earlier = work.sources - work.pending
        progress = Progress(sources=work.sources, sources_done=earlier, earlier=earlier, later=work.pending)
        progress.bytes, progress.clips, progress.failed = work.size, work.clips, work.failed
        progress.warnings += named.remarks
        with (
            told(dataset.storage, lambda ended: describe(progress, ended)),
            written(dataset),
            _applicable_rules(spec),
            Workplace(spec, address, dataset, progress, show) as place,
        ):
            place.inputs = [uri for uri, _ in islice(work.todo(), _SAMPLED_INPUTS)]
            if spec.input.partition is not None:
                write_seen(dataset.storage, named.seen, named.hashes_secrets)
            with _shared_pace(named.pace, dataset):
                if work.pending:
                    _curate_sources(spec, dataset, work, place, progress, show)
                if (clips := overwritten_by_copies(dataset)) and (again := survey_again(named, clips)).pending:
                    progress.later, progress.sources_done = again.pending, progress.sources_done - again.pending
                    progress.clips -= sum(clips.values())
                    _curate_sources(spec, dataset, again, place, progress, show)
            short_shots = ShortShots(spec, dataset, progress, show)
            if short_shots.are_due:
                with _shared_pace(named.pace, dataset):
                    short_shots.add(named, place, _first_pass(spec, dataset))
            discard_steps(dataset.storage)
            _compact(spec, dataset, progress, show)
            with as_listed():
                _check_whole(dataset, progress, show)
                progress.warn(opt_out_warnings(dataset))
            with transaction(dataset, tables=True) as warnings:  # all clips are stored, so there is no job to resume
                progress.warn(warnings)
                _apply_marks(spec, dataset, progress, show)
                concepts = partial(score_concepts, spec, dataset, progress, show)
                for unscored in second_pass(spec, dataset, concepts, resumed=earlier > 0):
                    if unscored.parts:
                        score_clips(spec, dataset, unscored, place, progress, show)
                finish(spec, dataset, progress, show)
            if short_shots.are_due:
                short_shots.conclude()
    return dataset


@contextmanager
def written(dataset: Dataset) -> Iterator[None]:
    """A disk that is full, or a store that does not answer, ends the job by its own word: JobFailed."""
    try:
        yield
    except ConnectionError:  # to Ray, whose end is not the job's
        raise
    except OSError as error:
        where, said = error.filename or dataset, error.strerror or error
        raise JobFailed(f"cannot write to {where}: {said}") from error


@contextmanager
def _applicable_rules(spec: Spec) -> Iterator[None]:
    """Refuse a rule of the user's that the dataset's clips have no score for."""
    try:
        yield
    except RulesError as error:
        way_out = f"Remove the rule, or add the score with `clipmill score {shlex.quote(spec.output)}`"
        raise Refused(f"decision: {error}. {way_out}") from None


@contextmanager
def _shared_pace(pace: Pace, dataset: Dataset) -> Iterator[None]:
    """Workers learn of the pauses that servers have asked for so far. No pause outlasts its run."""

    def forget() -> None:
        with suppress(OSError):
            if dataset.storage.exists(NOTES):
                dataset.storage.fs.rm(dataset.storage.path(NOTES), recursive=True)

    forget()
    pace.share(dataset.storage)
    try:
        yield
    finally:
        forget()


def _compact(spec: Spec, dataset: Dataset, progress: Progress, show: Show) -> None:
    """Deduplicate, and give the dataset its canonical files."""

    def tell(stage: str, done: int = 0, tasks: int = 1) -> None:
        if tasks > 1 or not done:  # a single task is over at once
            progress.stage = f"{stage} ({done}/{tasks})" if done else stage
            show(progress)

    def tell_clips(done: int, clips: int) -> None:
        if done < clips:
            tell(f"compacting ({100 * done // clips} %)")

    tell("compacting")
    few = _FEW_FILES if dataset.storage.is_local else _FEW_OBJECTS
    if len(dataset.part_files("clips")) > few:  # deduplication opens every file several times
        compact(dataset, show=tell_clips)
    complete = near_duplicates_of(spec, dataset, show=tell)
    tell("compacting")
    compact(dataset, complete, show=tell_clips)


def _check_whole(dataset: Dataset, progress: Progress, show: Show) -> None:
    """Raise JobFailed unless the dataset holds the clips that the job has counted."""
    progress.stage = "verifying"
    show(progress)
    verdict = verify(dataset)
    if verdict.problems:
        way_out = f"Restore them, or run `clipmill verify {shlex.quote(str(dataset))} --repair` to curate them again"
        raise JobFailed(f"{dataset} is not whole: {'; '.join(verdict.problems)}. {way_out}")
    progress.clips = verdict.clips


def _apply_marks(spec: Spec, dataset: Dataset, progress: Progress, show: Show) -> None:
    """Make the marks that recur in a dataset overlays where the search has missed them, if the decision repairs."""
    from pipelines.choices.review.marks import apply_certain_marks

    def tell(done: int, videos: int) -> None:
        progress.stage = f"searching for marks ({done}/{videos})"
        show(progress)

    if spec.crop_limit() is None:
        return
    progress.warn(apply_certain_marks(dataset, tell))
    if spec.input.partition is not None:
        progress.warn(["recurring logos were learned from this partition alone; run `clipmill marks` after the merge"])


def score_concepts(spec: Spec, dataset: Dataset, progress: Progress, show: Show) -> None:
    """Give the clips the concepts of words and examples, once they have their embeddings. Raises Refused."""

    def tell(step: str, done: int, parts: int) -> None:
        progress.stage = f"concepts: {step} ({done}/{parts})"
        show(progress)

    with showing(tell):
        progress.warn(update_concepts(spec, dataset))


def finish(
    spec: Spec,
    dataset: Dataset,
    progress: Progress,
    show: Show,
    rules: dict[str, Any] | None = None,
    *,
    on_decided: Callable[[], None] = lambda: None,
) -> None:
    """What follows the scores, and can be repeated from them at any time: decision, shards, statistics, report.

    `rules`: of the decision, where they are not to be the spec's. `on_decided` is called once it is saved.
    """
    from curation.decisions.mixed_versions import mixed_version_warnings
    from pipelines.catalog.decisions.files import write_decision
    from pipelines.catalog.queries.cache import open_catalog
    from pipelines.catalog.queries.parted_scores import whole_scores
    from pipelines.export.shards.write import export
    from pipelines.report.page import write_report
    from pipelines.search.index import update_index

    def tell(stage: str, step: str, done: int, parts: int) -> None:
        progress.stage = f"{stage}: {step} ({done}/{parts})"
        show(progress)

    name = spec.decision.name
    progress.stage = "deciding"
    show(progress)
    catalog = open_catalog(dataset)  # while it is open, shards and report use the scores that it has read
    with catalog.lock, showing(partial(tell, "deciding")):
        scores = whole_scores(catalog, every_score=True)
        if rules is None:
            gaps = find_gaps(spec, scores)
            fitted = without_gaps(spec, gaps)
            with transaction(dataset):  # a person may be saving filters just now
                changes = SavedChanges(spec, dataset, scores, gaps)
                changed = job_rules(fitted, scores, changes.applied_to(fitted.decision.rules))
                record = write_decision(dataset, scores, changed, name)
                progress.warn(changes.remember(record))
        else:
            gaps = Gaps()
            record = write_decision(dataset, scores, job_rules(spec, scores, rules), name)
        progress.warn(mixed_version_warnings(scores, record["rules"], str(dataset)))
    record_left_out(dataset, gaps)
    progress.warn(gaps.warnings(spec))
    on_decided()
    if spec.shards.write and spec.input.partition is None:  # a partition's percentiles and duplicates are not final
        progress.stage = "writing shards"
        show(progress)
        shards = spec.shards
        quality = None if shards.quality == "auto" else shards.quality
        made = export(
            dataset, name, shard_bytes=shards.size, shard_clips=shards.clips, layout=shards.layout, quality=quality
        )
        progress.warnings += made.get("warnings", [])
    progress.stage = "reporting"
    show(progress)
    with showing(partial(tell, "reporting")):
        write_report(dataset, name)
    with showing(partial(tell, "indexing")):
        update_index(dataset, create=spec.input.partition is None)  # a merge gives a partition's rows other files


def _first_pass(spec: Spec, dataset: Dataset) -> Work:
    tasks = spec.scoring_tasks()
    return on_sources(spec, only(tasks, given_by(tasks) - deferred(spec)), dataset.storage.uri)


def _curate_sources(
    spec: Spec, dataset: Dataset, work: Survey, place: Workplace, progress: Progress, show: Show
) -> None:
    place.check(spec.scoring_tasks())
    committer = Committer(dataset)
    duplicates = work.duplicates
    if duplicates:
        for uri, size, version, *_ in work.pending_sources():
            if uri in duplicates:
                committer.add(duplicate_row(uri, duplicates[uri], size) | {"file_version": version})
                progress.sources_done += 1
                progress.later -= 1
        committer.flush()
    if not progress.later:
        return
    show(progress)
    sources = (each for each in work.pending_sources() if each.uri not in duplicates)
    first, outage = _first_pass(spec, dataset), Outage(spec.resources, work.retried, work.curated_examples)
    progress.stage = "curating"

    def tell() -> None:
        if committer.late_copies and work.parts.types:
            progress.warn([_LATE_COPIES])
        show(progress)

    try:
        if shares := place.shares(first, progress.later):
            from pipelines.job._coordinators import Coordinators

            assert place.membership is not None
            with place.metering():
                coordinators = Coordinators(shares, spec.resources, dataset.storage.uri, progress, place.membership)
                coordinators.run(sources, committer, outage, tell)
            return
        flow = SourceFlow(spec.resources, dataset.storage.uri, committer, progress)
        known = work.pending <= FEW_SOURCES and all(size is not None for _, size in work.todo())
        for event in place.run(first, flow.items(sources), progress.later, work.size if known else math.inf):
            if row := flow.take(event, place.metrics):
                outage.note(row)
            tell()
    finally:
        committer.flush()
