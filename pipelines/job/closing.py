"""The closing steps that need no workers. Each is a function of the dataset, and can be repeated at any time."""

import shlex

from curation.storage.store_cache import as_listed
from pipelines.catalog.decisions.files import write_decision
from pipelines.catalog.decisions.shared_split import save_decision
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.statistics.mixed_versions import mixed_version_warnings
from pipelines.catalog.tables.files import is_written_by_job
from pipelines.catalog.transaction import transaction
from pipelines.errors import JobFailed
from pipelines.export.shards.write import NothingToExport, export
from pipelines.inputs.downloaded import opt_out_warnings
from pipelines.job.curate import Curation
from pipelines.job.job_rules import Gaps, SavedChanges, find_gaps, record_left_out, without_gaps
from pipelines.job.second_pass import job_rules
from pipelines.job.steps import Job
from pipelines.job.verify import verify
from pipelines.report import page
from pipelines.report.costs import CpuTime, add_cpu_time
from pipelines.store.commit import compact
from pipelines.store.duplicates import near_duplicates_of

_FEW_FILES, _FEW_OBJECTS = 500, 32


def deduplicate(job: Job) -> None:
    """Find near-duplicates, and give the dataset its canonical files."""
    dataset = job.dataset

    def tell(stage: str, done: int = 0, tasks: int = 1) -> None:
        if tasks > 1 or not done:  # a single task is over at once
            job.tell(f"{stage} ({done}/{tasks})" if done else stage)

    def tell_clips(done: int, clips: int) -> None:
        if done < clips:
            tell(f"compacting ({100 * done // clips} %)")

    tell("compacting")
    few = _FEW_FILES if dataset.storage.is_local else _FEW_OBJECTS
    segments = sum(map(is_written_by_job, dataset.storage.names("clips")))
    if segments > few:  # deduplication opens every file several times
        compact(dataset, show=tell_clips)
    complete = near_duplicates_of(job.spec, dataset, show=tell)
    tell("compacting")
    compact(dataset, complete, show=tell_clips)


def check_whole(job: Job) -> None:
    """Raise JobFailed unless the dataset holds the clips that the job has counted."""
    dataset = job.dataset
    with as_listed():
        job.tell("verifying")
        verdict = verify(dataset)
        if verdict.problems:
            repair = f"clipmill verify {shlex.quote(str(dataset))} --repair"
            way_out = f"Restore them, or run `{repair}` to curate them again"
            raise JobFailed(f"{dataset} is not whole: {'; '.join(verdict.problems)}. {way_out}")
        job.progress.clips = verdict.clips
        job.progress.warn(opt_out_warnings(dataset, job.spec.decision.name))


@as_listed()
def decide(job: Job) -> None:
    """Apply the rules to the stored scores, and save the job's decision."""
    spec, dataset, progress = job.spec, job.dataset, job.progress
    name = spec.decision.name
    job.tell("deciding")
    job.catalog = open_catalog(dataset)
    with job.catalog.lock, job.showing_parts("deciding"):
        scores = job.catalog.now().with_all_scores()
        if job.rules is None:
            gaps = find_gaps(spec, scores)
            fitted = without_gaps(spec, gaps)
            with transaction(dataset):  # a person may be saving filters just now
                changes = SavedChanges(spec, dataset, scores, gaps)
                changed = job_rules(fitted, scores, changes.applied_to(fitted.decision.rules))
                record = save_decision(dataset, scores, changed, name, say=progress.warnings.append)
                progress.warn(changes.remember(record))
        else:
            gaps = Gaps()
            record = write_decision(dataset, scores, job_rules(spec, scores, job.rules), name)
        progress.warn(mixed_version_warnings(scores, record["rules"], str(dataset)))
    record_left_out(dataset, gaps)
    progress.warn(gaps.warnings(spec))


def write_shards(job: Job) -> None:
    """Export the kept clips as WebDataset shards, if the spec asks for them."""
    shards, name = job.spec.shards, job.spec.decision.name
    if (
        not shards.write or job.spec.input.partition is not None
    ):  # a partition's percentiles and duplicates are not final
        return
    job.tell("writing shards")
    quality = None if shards.quality == "auto" else shards.quality
    try:
        made = export(
            job.dataset,
            name,
            shard_bytes=shards.size,
            shard_clips=shards.clips,
            layout=shards.layout,
            header_crop=None if shards.header_crop == "auto" else shards.header_crop == "on",
            quality=quality,
            columns=shards.columns,
            wait=True,
        )
    except NothingToExport as error:
        made = {"warnings": [str(error)]}
    job.progress.warnings += made.get("warnings", [])


def write_report(job: Job) -> None:
    """Write the decision's statistics and their page."""
    job.tell("reporting")
    with job.showing_parts("reporting"):
        page.write_report(job.dataset, job.spec.decision.name)


# ----------------------------------------------------------------------------------------------------------------------
# The closing step of `curate` that writes the shards, and records the CPU time that belongs to no video.


def write_timed_shards(job: Curation) -> None:
    """Write the shards, and record the run's CPU time up to here, so that the report can show it."""
    if job.clock is None:
        write_shards(job)
        return
    other_s = max(0.0, job.clock.lap() - job.place.local_stages_cpu_s())
    write_shards(job)
    add_cpu_time(job.dataset.storage, CpuTime(max(0.0, job.clock.lap()), other_s))
