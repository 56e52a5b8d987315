"""Hands queued jobs and runs to Ray, records how their attempts end, and restarts those whose driver died."""

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from curation.cluster.connection import KEPT
from curation.fetch.input_policy import VARIABLE, InputPolicy
from curation.plural import plural
from pipelines.job.cluster.ray_jobs import RayJob, RayJobs, RayUnreachable, Reservation, UnknownRayJob
from pipelines.service.jobs.admission import check_scorers
from pipelines.service.jobs.logs import last_message, save_log
from pipelines.service.jobs.record import (
    RUN_FILE,
    Record,
    now,
)
from pipelines.service.jobs.store import JobError, JobStore
from pipelines.service.training import samples as _samples
from pipelines.service.training.run_progress import is_finished_as_trained, saved_steps
from pipelines.service.training.runs import run_policy
from pipelines.spec.changes import Scoring, named_scorers

_MOST_DEATHS = 3
_NOT_SCHEDULED = "could not be scheduled"  # Ray's message of a job that no node took: so it is while a node is ended
_PAUSE_S = 5.0
_TICK_S = 1.0
_RANGE_PATIENCE_S = 120.0  # for a driver to load PyTorch and ask for its workers

log = logging.getLogger("clipmill.service")


class Scheduler:
    """Moves the jobs of a store along, one `tick` at a time."""

    def __init__(
        self, store: JobStore, ray: RayJobs, policy: InputPolicy, limit: int, installed: bool, scorers: Collection[str]
    ) -> None:
        self._scorers = scorers
        self._wake, self._over = threading.Event(), threading.Event()
        self._store, self._ray, self._policy, self._limit, self._installed = store, ray, policy, limit, installed
        self.seen: dict[str, RayJob] = {}  # by Ray's id, as of the last tick
        self.not_before: dict[str, float] = {}  # by job, on the monotonic clock
        self._refusals: dict[str, str] = {}  # by job, why Ray did not take its last submission
        self._size: tuple[float, float] | None = None  # the cluster's CPUs and GPUs; None if it did not answer
        self._reserved: Mapping[str, Reservation] = {}  # by the driver of each run
        self._unreserved_since: dict[str, float] = {}  # by Ray's id, on the monotonic clock

    def why_waiting(self, record: Record) -> str | None:
        """What a queued job waits for, or a run that has started without its workers. Hold the store's lock."""
        if record.launched:
            return self._why_without_workers(record)
        if self._store.paused_by is not None:
            return f"waits for the queue, which {self._store.paused_by} has paused"
        if self._size is None:
            return "waits for Ray to answer"
        if run := self._range_without_workers():
            return f"waits until {run} has asked for its workers"
        return why_waiting(record, self._store.unfinished(launched=False), self._active(), self._limit, *self._size)

    def is_starting(self, record: Record) -> bool:
        """Whether a launched job has no driver yet, or a run no workers."""
        seen = self.seen.get(record.ray_id)
        if seen is None or seen.status == "PENDING":
            return True
        reserved = self._reservation(record)
        return record.kind != "job" and (reserved is None or reserved.is_pending)

    def _why_without_workers(self, record: Record) -> str | None:
        reserved = self._reservation(record)
        if reserved is None or not reserved.is_pending:
            return None
        wanted = plural(reserved.gpus, "GPU") if reserved.gpus else plural(reserved.cpus, "CPU")
        if others := sorted(each.id for each in self._active() if each.id != record.id):
            return f"waits for {wanted} at once, until there is room beside {' and '.join(others)}"
        return f"waits for {wanted} at once: its nodes have yet to start, or are used from outside the service"

    def _range_without_workers(self) -> str | None:
        """A run that is about to take all the room that it finds, which would be that of a job that starts now."""
        ranges = (each for each in self._store.unfinished(launched=True) if ":" in (each.workers or ""))
        asking = [each for each in ranges if each.wanted == "run" and self._reservation(each) is None]
        now_s = time.monotonic()
        self._unreserved_since = {each.ray_id: self._unreserved_since.get(each.ray_id, now_s) for each in asking}
        for run in asking:
            if now_s - self._unreserved_since[run.ray_id] < _RANGE_PATIENCE_S:
                return run.id
        return None

    def _reservation(self, record: Record) -> Reservation | None:
        seen = self.seen.get(record.ray_id)
        return self._reserved.get(seen.driver) if seen and seen.driver and record.kind != "job" else None

    def _active(self) -> list[Record]:
        """The launched jobs. A run with a range of workers needs all that it has, as it gives none back."""
        active = []
        for record in self._store.unfinished(launched=True):
            reserved = self._reservation(record)
            if reserved is not None and not reserved.is_pending:
                record = record.but(cpus=max(record.cpus, reserved.cpus), gpus=max(record.gpus, reserved.gpus))
            active.append(record)
        return active

    def keep_going(self) -> Callable[[], None]:
        """Start the thread. Returns what ends it; the jobs go on without it."""

        def work() -> None:
            while not self._over.is_set():
                try:
                    self.tick()
                except Exception:  # a fault here must not end the service; it is tried again
                    log.exception("keeping the jobs going")
                self._wake.wait(_TICK_S)
                self._wake.clear()

        thread = threading.Thread(target=work, name="clipmill-jobs", daemon=True)
        thread.start()

        def end() -> None:
            self._over.set()
            self._wake.set()
            thread.join(10.0)

        return end

    def wake(self) -> None:
        """Let the thread make its next tick now."""
        self._wake.set()

    def tick(self) -> None:
        """Ask Ray once, take note of what has ended, and start what may start."""
        with self._store.lock:
            active = self._store.unfinished(launched=True)
        try:
            seen = {job.id: job for job in self._ray.list()}
            size = self._ray.cpus_and_gpus()
            reserved = self._ray.reservations() if any(each.kind != "job" for each in active) else {}
        except RayUnreachable as error:
            log.debug("%s", error)
            self._size = None
            return
        with self._store.lock:
            self.seen, self._size, self._reserved = seen, size, reserved
            active = self._store.unfinished(launched=True)
        for record in active:
            self._settle(record, seen.get(record.ray_id))
        self._start_what_may(*size)

    def _start_what_may(self, cpus: float, gpus: float) -> None:
        while True:
            with self._store.lock:
                waiting = self._store.unfinished(launched=False)
                waiting = [each for each in waiting if self.not_before.get(each.id, 0.0) <= time.monotonic()]
                record = next_to_start(waiting, self._active(), self._limit, cpus, gpus)
                if self._range_without_workers() or record is None or self._store.paused_by is not None:
                    return
                done = self._work_done(record)
                record = record.but(
                    launched=True, seen=False, attempt=record.attempt + 1, started=now(), sources_done=done
                )
                self._store.write(record)
            try:
                if record.kind == "run":
                    self._submit_run(record)
                elif record.kind == "sample":
                    self._submit_sample(record)
                else:
                    self._submit_job(record)
                log.info("job %s handed to Ray as %s", record.id, record.ray_id)
            except RayUnreachable as error:
                log.warning("job %s: %s", record.id, error)
                self._refusals[record.id] = f" ({error})"
                return  # Ray will not know its id: then it is queued again
            except JobError as error:
                self._store.write(record.but(ended="failed", finished=now(), message=str(error)))

    def _submit_job(self, record: Record) -> None:
        spec = self._store.spec(record.id).with_input(retry_failed=record.retry_failed)
        policy = self._store.policy_of(record.id, self._policy)
        limits = {VARIABLE: policy.dumps(), "CLIPMILL_JOB": record.id, "CLIPMILL_OWNER": record.owner}
        scoring = None if record.changes is None else Scoring(tuple(record.changes), record.decision, record.only)
        # Again, because a resumed job may be from before the operator withdrew a scorer.
        check_scorers(named_scorers(scoring.changes) if scoring else spec.scorers, self._scorers)
        self._ray.submit(spec, id=record.ray_id, installed=self._installed, environment=limits, scoring=scoring)

    def _submit_run(self, record: Record) -> None:
        root, records = self._store.root, self._store.records
        own = tuple(root.url(job) for job in record.reads if job in records and records[job].owner == record.owner)
        environment = {
            VARIABLE: replace(run_policy(self._policy, root), writable=own).dumps(),
            # One launch for all attempts, so that each takes the output from ranks that have outlived their driver.
            "CLIPMILL_RUN_ID": f"{record.epoch}-{len(record.history)}",
        }
        self._ray.submit_run(
            self._store.root.url(record.id), self._store.run_file(record.id), str(record.workers),
            gpus=bool(record.gpus), id=record.ray_id, installed=self._installed, environment=environment,
        )  # fmt: skip

    def _submit_sample(self, record: Record) -> None:
        environment = {VARIABLE: run_policy(self._policy, self._store.root).dumps()}
        self._ray.submit_sample(
            self._store.root.url(record.id), record.cpus, record.gpus, id=record.ray_id, installed=self._installed,
            environment=environment,
        )  # fmt: skip

    def _work_done(self, record: Record) -> int:
        if record.kind == "sample":
            return 0
        if record.kind == "run":
            return saved_steps(self._store.root.url(record.id))
        return self._store.tally(record.id).sources_done

    def _settle(self, record: Record, seen: RayJob | None) -> None:
        """Take note of what has become of an attempt."""
        if seen is not None and not seen.ended:
            if not record.seen:
                with self._store.lock:
                    self._store.write(self._store.records.get(record.id, record).but(seen=True))
            if record.wanted == "run" and record.kind == "sample":
                record = self._stopped_if_stuck(record)
            if record.wanted == "stop":
                with suppress(RayUnreachable, UnknownRayJob):
                    self._ray.stop(record.ray_id)
            return
        if seen is not None:
            save_log(self._store.storage(record.id), self._ray, record)
        with self._store.lock:
            record = self._store.records.get(record.id, record)
            if record.ended is not None:
                return
            self._store.write(self._unless_still_finished(self._after(record, seen)))

    def _unless_still_finished(self, record: Record) -> Record:
        """A finished run stays so if more steps were asked for, and it has failed before the first."""
        storage = self._store.storage(record.id)
        was_finished = record.kind == "run" and record.history and record.history[-1]["ended"] == "succeeded"
        if not was_finished or record.ended != "failed" or not is_finished_as_trained(storage.url()):
            return record
        storage.write(RUN_FILE, storage.read("config.yaml"))
        return record.but(ended="succeeded", message=f"It was not trained further: {record.message}")

    def _stopped_if_stuck(self, sample: Record) -> Record:
        if not _samples.is_stuck(sample, self._store.storage(sample.id)):
            return sample
        with self._store.lock:
            said = f"stopped after {plural(round(_samples.MOST_STILL_S / 60), 'minute')} without progress"
            sample = self._store.records.get(sample.id, sample).but(wanted="stop", message=said)
            self._store.write(sample)
        return sample

    def _after(self, record: Record, seen: RayJob | None) -> Record:
        """The record once an attempt is over: ended, or in the queue again. `seen` is None where Ray forgot it."""
        if seen is not None and seen.status == "SUCCEEDED":
            return record.but(ended="succeeded", finished=now(), message=None, changes=None, decision=None)
        if record.wanted == "stop":
            not_saved = last_message(self._store.storage(record.id), record) if record.kind == "run" else None
            return record.but(ended="cancelled", finished=now(), message=not_saved or record.message)
        if seen is not None and seen.status == "STOPPED":
            return record.but(ended="cancelled", finished=now(), message="stopped through Ray")
        reason = last_message(self._store.storage(record.id), record)
        if seen is not None and _ended_by_itself(record, seen, reason):
            return record.but(ended="failed", finished=now(), message=reason or seen.message)
        if seen is None and not record.seen:  # it never got there: the same attempt again, under the same id
            said = f"Ray has not taken the job yet{self._refusals.pop(record.id, '')}; trying again"
            return record.but(launched=False, attempt=record.attempt - 1, message=said)
        if seen is not None and seen.exit_code is None and _NOT_SCHEDULED in seen.message:
            self.not_before[record.id] = time.monotonic() + _PAUSE_S
            return record.but(launched=False, message="no node of the cluster took the job")
        said = "Ray lost the job" if seen is None else f"the driver died ({_first_line(seen.message)})"
        if seen is not None and (seen.exit_code or 0) > 0 and reason:
            said += f": {reason}"
        done = self._work_done(record)
        deaths = 1 if done > record.sources_done else record.deaths + 1
        if record.kind == "sample":
            return record.but(ended="failed", finished=now(), message=said)
        if deaths >= _MOST_DEATHS:
            said += f", {deaths} times without {'a new checkpoint' if record.kind == 'run' else 'finishing a source'}"
            return record.but(ended="failed", finished=now(), message=said, deaths=deaths)
        log.warning("job %s: %s; it is started again", record.id, said)
        return record.but(launched=False, message=f"{said}; started again", deaths=deaths)


def _ended_by_itself(record: Record, seen: RayJob, reason: str | None) -> bool:
    """Whether a driver has said its last word: see commands/curate.py. With 1 it also ends when its raylet is gone."""
    is_last_word = reason is not None and (record.kind != "job" or KEPT in reason)
    return seen.exit_code in (0, 2) or (seen.exit_code == 1 and is_last_word)


def _first_line(text: str) -> str:
    line = text.strip().splitlines()[0] if text.strip() else "no reason given"
    return line.partition(", last available logs")[0]


# ----------------------------------------------------------------------------------------------------------------------
# Whose turn it is, among jobs and training runs: a limit on running jobs, and fair order between owners.
#
# Running jobs divide the cluster among themselves (`pipelines.job.resources.share`), and a run takes its workers out of
# their shares. Either starts only while the least needs of all (`Record.cpus` and `gpus`) fit together, so that none
# waits for ever for actors that it must have.

_ROUNDING = 1e-6


def next_to_start(
    queued: Sequence[Record], active: Sequence[Record], limit: int, cpus: float, gpus: float = 0.0
) -> Record | None:
    """The queued job or run that is to start now; None while there is no room.

    The owner with the fewest active jobs comes first, then the one who has waited longest since a job of theirs was
    started, then the one whose job was submitted first. An owner's own jobs run in the order of their submission.
    A job that does not fit into what is left waits, and so do those after it: else small jobs would keep a large one
    waiting for ever. But a run can last for weeks, so whoever waits for one holds up only other runs.

    Args:
        queued: jobs that wait.
        active: jobs that are starting, running or stopping.
        limit: how many may be active. Runs do not count, and samples are made one at a time.
        cpus, gpus: of the cluster.
    """
    return next((record for record, why in _obstacles(queued, active, limit, cpus, gpus) if why is None), None)


def why_waiting(
    record: Record, queued: Sequence[Record], active: Sequence[Record], limit: int, cpus: float, gpus: float = 0.0
) -> str:
    """Why `next_to_start` does not start this queued job, in words that follow its name."""
    obstacles = _obstacles(queued, active, limit, cpus, gpus)
    return next((why for each, why in obstacles if each.id == record.id), None) or "is about to start"


def _obstacles(
    queued: Sequence[Record], active: Sequence[Record], limit: int, cpus: float, gpus: float
) -> Iterator[tuple[Record, str | None]]:
    """Yield the queued jobs in their order, each with what it waits for."""
    jobs = sorted(each.id for each in active if each.kind == "job")
    runs = [each for each in active if each.kind == "run"]
    samples = [each.id for each in active if each.kind == "sample"]
    at_a_time = f"the service runs {limit} job{'s' if limit > 1 else ''} at a time"
    ahead_of: dict[str, str] = {}  # by kind
    for record in _in_line(queued, active):
        if record.kind == "job" and len(jobs) >= limit:
            yield record, f"waits for {' or '.join(jobs)} to end: {at_a_time}"
        elif record.kind == "sample":  # it is short, so it overtakes; between two of them, the others get their turn
            yield record, "waits for another sample to end" if samples else _lack(record, active, cpus, gpus)
        elif record.kind in ahead_of:
            yield record, f"waits behind {ahead_of[record.kind]}, whose turn is next"
        else:
            yield record, _lack(record, active, cpus, gpus)
            ahead_of.setdefault("run", record.id)
            if (record.kind == "job" and not runs) or _lack(record, runs, cpus, gpus) is None:
                ahead_of.setdefault("job", record.id)


def _in_line(queued: Sequence[Record], active: Sequence[Record]) -> list[Record]:
    running = Counter(record.owner for record in active)
    last_start = {record.owner: record.started or "" for record in sorted(active, key=lambda each: each.started or "")}
    return sorted(
        queued,
        key=lambda record: (running[record.owner], last_start.get(record.owner, ""), record.submitted, record.id),
    )


def _lack(record: Record, active: Sequence[Record], cpus: float, gpus: float) -> str | None:
    """Say what is missing beside the active jobs, and who has it. Only jobs can share a GPU."""
    with_gpus = {each.id: each.gpus for each in active if each.gpus and {record.kind, each.kind} != {"job"}}
    if record.gpus and (record.kind != "job" or with_gpus) and record.gpus > gpus - sum(with_gpus.values()):
        return _shortage("GPUs", record.gpus, gpus, with_gpus)
    with_cpus = {each.id: each.cpus for each in active}
    if record.cpus > cpus - sum(with_cpus.values()) + _ROUNDING:
        return _shortage("CPUs", record.cpus, cpus, with_cpus)
    return None


def _shortage(what: str, needed: float, there: float, taken: dict[str, float]) -> str:
    others = " and ".join(f"{name} needs {amount:g}" for name, amount in sorted(taken.items()))
    return f"waits for {what}: it needs {needed:g}, and the cluster has {there:g}{others and ', of which '}{others}"
