"""Hands queued jobs to Ray, records how their attempts end, and restarts those whose driver died."""

import logging
import time
from collections.abc import Collection
from contextlib import suppress

from curation.cluster.connection import KEPT
from curation.fetch.input_policy import VARIABLE, InputPolicy
from pipelines.job.cluster.ray_jobs import RayJob, RayJobs, RayUnreachable, UnknownRayJob
from pipelines.service._admission import check_scorers
from pipelines.service._logs import last_message, save_log
from pipelines.service._store import JobError, JobStore
from pipelines.service.queue import next_to_start, why_waiting
from pipelines.service.record import (
    Record,
    now,
)
from pipelines.spec.changes import Scoring, named_scorers

_MOST_DEATHS = 3
_NOT_SCHEDULED = "could not be scheduled"  # Ray's message of a job that no node took: so it is while a node is ended
_PAUSE_S = 5.0

log = logging.getLogger("clipmill.service")


class Scheduler:
    """Moves the jobs of a store along, one `tick` at a time."""

    def __init__(
        self, store: JobStore, ray: RayJobs, policy: InputPolicy, limit: int, installed: bool, scorers: Collection[str]
    ) -> None:
        self._scorers = scorers
        self._store, self._ray, self._policy, self._limit, self._installed = store, ray, policy, limit, installed
        self.seen: dict[str, RayJob] = {}  # by Ray's id, as of the last tick
        self.not_before: dict[str, float] = {}  # by job, on the monotonic clock
        self._refusals: dict[str, str] = {}  # by job, why Ray did not take its last submission
        self._cpus: float | None = None  # of the cluster at the last tick; None if it did not answer

    def why_waiting(self, record: Record) -> str:
        """What a queued job waits for. Hold the store's lock."""
        if self._cpus is None:
            return "waits for Ray to answer"
        waiting, active = self._store.unfinished(launched=False), self._store.unfinished(launched=True)
        return why_waiting(record, waiting, active, self._limit, self._cpus)

    def tick(self) -> None:
        """Ask Ray once, take note of what has ended, and start what may start."""
        try:
            seen = {job.id: job for job in self._ray.list()}
            cpus = self._ray.cpus_and_gpus()[0]
        except RayUnreachable as error:
            log.debug("%s", error)
            self._cpus = None
            return
        with self._store.lock:
            self.seen, self._cpus = seen, cpus
            active = self._store.unfinished(launched=True)
        for record in active:
            self._settle(record, seen.get(record.ray_id))
        self._start_what_may(cpus)

    def _start_what_may(self, cpus: float) -> None:
        while True:
            with self._store.lock:
                waiting = self._store.unfinished(launched=False)
                waiting = [each for each in waiting if self.not_before.get(each.id, 0.0) <= time.monotonic()]
                active = self._store.unfinished(launched=True)
                record = next_to_start(waiting, active, self._limit, cpus)
                if record is None:
                    return
                done = self._store.tally(record.id).sources_done
                record = record.but(
                    launched=True, seen=False, attempt=record.attempt + 1, started=now(), sources_done=done
                )
                self._store.write(record)
            try:
                limits = {VARIABLE: self._policy.dumps(), "CLIPMILL_JOB": record.id, "CLIPMILL_OWNER": record.owner}
                spec = self._store.spec(record.id).with_input(retry_failed=record.retry_failed)
                scoring = None if record.changes is None else Scoring(tuple(record.changes), record.decision)
                # Again, because a resumed job may be from before the operator withdrew a scorer.
                check_scorers(named_scorers(scoring.changes) if scoring else spec.scorers, self._scorers)
                self._ray.submit(spec, id=record.ray_id, installed=self._installed, environment=limits, scoring=scoring)
                log.info("job %s handed to Ray as %s", record.id, record.ray_id)
            except RayUnreachable as error:
                log.warning("job %s: %s", record.id, error)
                self._refusals[record.id] = f" ({error})"
                return  # Ray will not know its id: then it is queued again
            except JobError as error:
                self._store.write(record.but(ended="failed", finished=now(), message=str(error)))

    def _settle(self, record: Record, seen: RayJob | None) -> None:
        """Take note of what has become of an attempt."""
        if seen is not None and not seen.ended:
            if not record.seen:
                with self._store.lock:
                    self._store.write(self._store.records.get(record.id, record).but(seen=True))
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
            self._store.write(self._after(record, seen))

    def _after(self, record: Record, seen: RayJob | None) -> Record:
        """The record once an attempt is over: ended, or in the queue again. `seen` is None where Ray forgot it."""
        if seen is not None and seen.status == "SUCCEEDED":
            return record.but(ended="succeeded", finished=now(), message=None, changes=None, decision=None)
        if record.wanted == "stop":
            return record.but(ended="cancelled", finished=now(), message=None)
        if seen is not None and seen.status == "STOPPED":
            return record.but(ended="cancelled", finished=now(), message="stopped through Ray")
        reason = last_message(self._store.storage(record.id), record)
        if seen is not None and _ended_by_itself(seen, reason):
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
        done = self._store.tally(record.id).sources_done
        deaths = 1 if done > record.sources_done else record.deaths + 1
        if deaths >= _MOST_DEATHS:
            said += f", {deaths} times without finishing a source"
            return record.but(ended="failed", finished=now(), message=said, deaths=deaths)
        log.warning("job %s: %s; it is started again", record.id, said)
        return record.but(launched=False, message=f"{said}; started again", deaths=deaths)


def _ended_by_itself(seen: RayJob, reason: str | None) -> bool:
    """Whether a driver has said its last word: see commands/curate.py. With 1 it also ends when its raylet is gone."""
    return seen.exit_code in (0, 2) or (seen.exit_code == 1 and reason is not None and KEPT in reason)


def _first_line(text: str) -> str:
    line = text.strip().splitlines()[0] if text.strip() else "no reason given"
    return line.partition(", last available logs")[0]
