"""The run of a job: the preflight, every video through the stages and into the dataset, then the closing steps.

`pipelines.api.whole_job` has the list of those steps. A job can be killed anywhere and resumed by the same command:
committed videos are skipped, and everything after them is a function of the dataset.
"""

import math
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import islice

from curation.fetch.outages import waiting_for_stores
from curation.fetch.pace import NOTES, Pace
from curation.rules.rules import RulesError
from curation.scoring.plan import expensive_columns, given_by, only
from curation.storage.store_cache import as_listed
from curation.stored_records import NewerFormat
from pipelines.catalog.dataset import Dataset
from pipelines.errors import JobFailed, Refused
from pipelines.inputs.downloaded import overwritten_by_copies
from pipelines.inputs.partition import write_seen
from pipelines.inputs.sources import InputError, absolute
from pipelines.inputs.survey import Named, NoRoom, Survey, survey_again
from pipelines.job._inputs import pending_work, read_inputs, with_earlier_inputs, with_inputs
from pipelines.job._source_flow import SourceFlow
from pipelines.job.custom_scorers import with_scorers
from pipelines.job.execution.outage import Outage
from pipelines.job.execution.work import on_sources
from pipelines.job.execution.workplace import FEW_SOURCES, Work, Workplace
from pipelines.job.output import job_locked, opened_output, traceless
from pipelines.job.preflight import check_weights
from pipelines.job.space import ENCODED_FILES, SpaceWatch, check_space, expected_growth
from pipelines.job.status.live import Progress, describe, told
from pipelines.job.steps import Job, Show
from pipelines.spec import Spec
from pipelines.spec.changes import roles_turned_off, with_stored_concepts
from pipelines.spec.checks import with_settled_checks
from pipelines.spec.former_models import retired_role_warnings, with_former_models
from pipelines.spec.presets import with_preset
from pipelines.store.commit import Committer, duplicate_row
from workers.cpu_clock import CpuClock

_SAMPLED_INPUTS = 3  # that a node must be able to read
_LATE_COPIES = "some copies were recognised only after their download; this run does not use their captions and columns"


@dataclass(kw_only=True)
class Curation(Job):
    """A job whose workers are still there. `resumed`: the dataset had some of its videos before this run."""

    named: Named
    place: Workplace
    resumed: bool
    clock: CpuClock | None = None  # since the start of a run that had videos to curate


Steps = Sequence[Callable[[Curation], None]]


def _way_for_photos(remarks: list[str]) -> str:
    """The remarks count the files that were left out, by their suffix."""
    if not re.search(r"\d \.(jpe?g|png|webp|avif|bmp|tiff?|hei[cf]) \(", " ".join(remarks)):
        return ""
    return ". Photos are not curated; train on them with `clipmill train recipe FOLDER --from MODEL`"


def prepare(spec: Spec, show: Show = lambda progress: None) -> Named:
    """Read the inputs, and do the preflight that needs neither a cluster nor the output's lock, cheapest first.

    Raises:
        Refused: one line for a person.
    """
    try:
        named = read_inputs(spec, show)
    except (InputError, NewerFormat, NoRoom) as error:
        raise Refused(str(error)) from None
    if not named and not named.seen.inputs:  # a partition may be empty
        inside = f"{absolute(spec.output)}/"
        hidden = any(f"{absolute(uri)}/".startswith(inside) for uri in spec.input.uris)
        why = f" outside of the output folder {spec.output}, which is not searched" if hidden else ""
        others = f" ({'; '.join(named.remarks)})" if named.remarks else ""
        raise Refused(
            f"input: no video files in {', '.join(spec.input.uris)}{why}{others}{_way_for_photos(named.remarks)}"
        )
    with suppress(OSError), as_listed():  # of an output that open_output will refuse
        check_weights(with_former_models(spec), fetch=True)
    return named


def run_job(spec: Spec, closing_steps: Steps, address: str | None, show: Show, *, add: bool = False) -> Dataset:
    """Run a job, or resume it. Returns the finished dataset.

    `add`: the spec's inputs are added to those that its dataset has.

    Raises:
        Refused: something is wrong before work starts.
        JobFailed: the dataset could not be written to any more.
        curation.cluster.connection.ClusterError: Ray cannot be started or reached.
    """
    with waiting_for_stores(), traceless(spec), job_locked(spec.output):
        with as_listed():
            spec = with_stored_concepts(with_preset(with_settled_checks(spec)))
        return _curate(with_scorers(spec), closing_steps, address, show, add)


def _curate(spec: Spec, closing_steps: Steps, address: str | None, show: Show, add: bool) -> Dataset:
    clock = CpuClock()
    spec, remarks = with_earlier_inputs(spec) if add else (spec, [])
    if roles := roles_turned_off(spec):
        remarks.append(
            f"models: turned off for the rest of this dataset: {', '.join(roles)}; earlier clips keep their values"
        )
    named = prepare(spec, show)
    named.remarks += remarks
    with opened_output(spec, add) as dataset:
        try:
            with written(dataset), as_listed():
                asked = with_inputs(spec, named, dataset)
                spec = with_former_models(asked)
                named.remarks += retired_role_warnings(asked, spec)
                work = pending_work(spec, named, dataset, show)
        except NoRoom as error:
            raise Refused(str(error)) from None
        growth = expected_growth(spec, work.fraction_named(ENCODED_FILES))
        named.remarks += check_space(dataset.storage, work.pending, work.size, growth)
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
            place.inputs = [work.address(uri) for uri, _ in islice(work.todo(), _SAMPLED_INPUTS)]
            if spec.input.partition is not None:
                write_seen(dataset.storage, named.seen, named.hashes_secrets)
            with shared_pace(named.pace, dataset):
                if work.pending:
                    _curate_sources(spec, dataset, work, place, progress, show)
                if (clips := overwritten_by_copies(dataset)) and (again := survey_again(named, clips)).pending:
                    progress.later, progress.sources_done = again.pending, progress.sources_done - again.pending
                    progress.clips -= sum(clips.values())
                    _curate_sources(spec, dataset, again, place, progress, show)
            job = Curation(spec, dataset, progress, show, named=named, place=place, resumed=earlier > 0)
            job.clock = clock if work.pending else None
            for step in closing_steps:
                step(job)
    return dataset


@contextmanager
def written(dataset: Dataset) -> Iterator[None]:
    """A disk that is full, or a store that stays silent, ends the job by its own word: JobFailed."""
    try:
        with waiting_for_stores():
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
def shared_pace(pace: Pace, dataset: Dataset) -> Iterator[None]:
    """Workers learn of the pauses that servers have asked for so far. No pause outlasts its run."""

    def forget() -> None:
        with suppress(OSError), as_listed():
            dataset.storage.remove_tree(NOTES)

    forget()
    pace.share(dataset.storage)
    try:
        yield
    finally:
        forget()


def deferred(spec: Spec) -> set[str]:
    """The columns that only those clips get that the other rules keep."""
    asked = spec.scores.expensive
    if asked == "kept" or (asked, spec.models.profile) == ("auto", "small"):
        return expensive_columns(spec.scoring_tasks())
    return {name for name, concept in spec.concepts.items() if concept.only_kept}


def first_pass(spec: Spec, dataset: Dataset) -> Work:
    """Return the work on a source: its clips, and all their scores but the deferred ones."""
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
    first, outage = first_pass(spec, dataset), Outage(spec.resources, work.retried, work.curated_examples, work.address)
    progress.stage = "curating"

    space = SpaceWatch(spec, dataset.storage, progress)

    def tell() -> None:
        space.check()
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
