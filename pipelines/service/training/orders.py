"""Put training runs and their samples into the queue of the service's jobs."""

import logging
import secrets
from collections.abc import Collection, Sequence

from curation.runs.files import IMAGE, protect_step
from curation.storage.storage import Storage
from pipelines.service.jobs.holders import check_may_replace_model
from pipelines.service.jobs.job_list import Job
from pipelines.service.jobs.manager import Jobs, writing_to
from pipelines.service.jobs.record import ENDED, RUN_FILE, Record, now
from pipelines.service.jobs.store import JobError
from pipelines.service.training import samples as _samples
from pipelines.service.training.run_progress import has_no_weights
from pipelines.service.training.runs import (
    CheckedRun,
    RunOrder,
    check_not_shorter_than_saved,
    check_run,
    protect_starts,
    read_run_file,
    replaces_a_model,
    resumed_order,
)

log = logging.getLogger("clipmill.service")


def check_order(jobs: Jobs, order: RunOrder, owner: str) -> CheckedRun:
    """Check a new run against the policy, its data and the cluster. Raises JobError as `Jobs.submit`."""
    name, data = read_run_file(order, jobs.root)
    if not may_start_again(jobs, name, owner):
        _check_empty(jobs, name)
    return check_run(order, name, data, jobs.root, jobs.policy, jobs.ray)


def may_start_again(jobs: Jobs, run: str, owner: str) -> bool:
    """Return whether a new run of this owner may take the name: their run has failed before it saved anything."""
    record = jobs.store.records.get(run)
    is_own = record is not None and (record.kind, record.owner, record.ended) == ("run", owner, "failed")
    return is_own and has_no_weights(jobs.root.url(run))


def submit_run(jobs: Jobs, order: RunOrder, owner: str) -> Job:
    """Take a run in. Raises JobError as `Jobs.submit`."""
    run = check_order(jobs, order, owner)
    record = run.applied_to(Record(run.name, owner, now(), run.cpus, epoch=secrets.token_hex(4), action="train"))
    with jobs.store.lock:
        if may_start_again(jobs, run.name, owner):
            jobs.delete(run.name, by=owner)
        _check_empty(jobs, run.name)
        with writing_to(run.name):
            protect_starts(run.text, jobs.root)
            job = jobs.queue(record)  # first, so that a kill leaves nothing that the service cannot delete
            jobs.storage(run.name).write(RUN_FILE, run.text.encode())
        log.info("run %s submitted by %s", run.name, owner)
        return job


def resume_run(jobs: Jobs, run: str, changes: Sequence[str], despite: Collection[str]) -> Job:
    """Put a run that has ended into the queue again.

    Args:
        changes: to its run file, or to its `workers`.
        despite: the ids of the runs that read a model which the changes replace.

    Raises:
        JobError: 409 a run that has not ended or whose model is read, and for the changes as `Jobs.submit`.
    """
    record, changed = jobs.check_ended(run, "resume"), None
    if changes or not has_no_weights(jobs.root.url(run)):  # what it has trained on may have changed
        order = resumed_order(record, jobs.store.run_file(run), changes)
        name, data = read_run_file(order, jobs.root)
        check_not_shorter_than_saved(jobs.root.url(run), data)
        changed = check_run(order, name, data, jobs.root, jobs.policy, jobs.ray)
    with jobs.store.lock:
        record = jobs.check_ended(run, "resume")
        if changed is not None:
            if replaces_a_model(jobs.storage(run), jobs.store.run_file(run), changed.text):
                check_may_replace_model(run, jobs.holders(run), despite)
            jobs.storage(run).write(RUN_FILE, changed.text.encode())
            record = changed.applied_to(record)
        return jobs.queue(record.queued_again("resume"))


def submit_sample(
    jobs: Jobs, run: str, owner: str, stage: int, prompt: str | None, image: bytes | None, seed: int,
    steps: Sequence[int] = (),
) -> Job:  # fmt: skip
    """Queue videos of a stage's saved steps, on a worker like one of the run's. The oldest samples are deleted.

    Args:
        steps: by default the stage's result, or else its newest saved step.

    Raises:
        JobError: 404 no such run, 409 no such stage or step, 422 another input than it takes, 429 too many.
    """
    found = jobs.get_run(run)
    order = _samples.checked_order(found.output, found.record, stage, prompt, image, seed, steps)
    with jobs.store.lock:
        trained = jobs.get_run(run).record
        _samples.check_owners_limit(jobs.store.records.values(), owner)
        workers = int(str(trained.workers).partition(":")[0])
        record = Record(
            f"sample-{secrets.token_hex(6)}", owner, now(), trained.cpus / workers, gpus=trained.gpus / workers,
            kind="sample", action="sample", reads=[run], wanted="delete",
        )  # fmt: skip
        try:
            jobs.store.write(record)  # a service that is killed before the order is whole deletes it
            if image is not None:
                jobs.storage(record.id).write(IMAGE, image)
            for step in order.steps:
                protect_step(Storage(f"{order.output}/{order.stage:02d}-{order.stage_name}"), step)
            order.write(jobs.storage(record.id))
            job = jobs.queue(record.but(wanted="run"))
        except OSError as error:
            jobs.store.records.pop(record.id, None)
            raise JobError(507, f"{record.id}: cannot write there ({error.strerror or error})") from None
        for old in jobs.samples(run)[_samples.MOST_KEPT :]:
            if old.state in ENDED:
                jobs.store.delete(old.record.id)
        return job


def _check_empty(jobs: Jobs, name: str) -> None:
    """A run would resume from what is there, and a checkpoint has a pickle."""
    jobs.check_free(name)
    if jobs.root.exists(name) and (name not in jobs.root.folders("") or jobs.storage(name).names("")):
        said = f"{name} is there already, and is not empty; choose another"
        raise JobError(409, f"output {said}", {"output": said})
