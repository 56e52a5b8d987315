"""The service's jobs. Each is a dataset directory below one root; Ray runs it; a thread keeps all of them going.

What a job is doing follows from its record (`service.json`) and from what Ray says of its last attempt. Neither is kept
anywhere else, so a service that is killed and started again shows the same jobs and goes on with them. A job whose
driver died (a kill, a lost node, a lost cluster) is started again; one that ended by itself is not.
"""

import logging
import secrets
import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from curation.dataset.storage import Storage
from curation.dataset.store_cache import afresh
from curation.fetch.input_policy import InputPolicy
from curation.fetch.store_urls import distinct
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.inputs.sources import is_there
from pipelines.job.cluster.ray_jobs import RayJobs, RayUnreachable, UnknownRayJob
from pipelines.job.preflight import Refused, open_output
from pipelines.job.status.live import LiveJob, read_live
from pipelines.service._admission import check_chat, check_inputs, check_scorers, job_name, least_cpus_of
from pipelines.service._logs import LOG, headline, log_so_far
from pipelines.service._scheduler import Scheduler
from pipelines.service._store import JobError, JobStore
from pipelines.service.holders import Holder, check_confirmed, holders_of
from pipelines.service.record import (
    ENDED,
    Record,
    State,
    now,
)
from pipelines.service.tally import Tally
from pipelines.spec import Spec, SpecError, parse_spec
from pipelines.spec.changes import Scoring, named_scorers, resolve
from pipelines.spec.presets import with_own_preset

__all__ = ["LOG", "Job", "JobError", "Jobs"]

_TICK_S = 1.0

log = logging.getLogger("clipmill.service")


@dataclass(frozen=True)
class Job:
    """A job as others see it."""

    record: Record
    state: State
    output: str
    place: int | None  # in the queue, from 1
    waits_for: str | None = None  # why it is still in the queue


class Jobs:
    """All jobs of a service. Every method may be called from any thread."""

    def __init__(
        self,
        root: str,
        ray: RayJobs,
        policy: InputPolicy,
        *,
        limit: int = 2,
        installed: bool = False,
        scorers: Collection[str] = (),
    ) -> None:
        """Read the jobs that are there; `keep_going` starts working on them.

        Args:
            root: folder or URL below which every job has its dataset directory.
            limit: how many jobs may run at once.
            installed: the cluster has clipmill; do not send this checkout's code with each job.
            scorers: the `module:name` that jobs may name, besides those that installed packages offer.
        """
        self._store = JobStore(root)
        self._scheduler = Scheduler(self._store, ray, policy, limit, installed, scorers)
        self.root, self.tallies, self.policy = self._store.root, self._store.tallies, policy
        self._ray, self._scorers = ray, scorers
        self._wake, self._over = threading.Event(), threading.Event()

    def list(self) -> list[Job]:
        """All jobs, the one submitted last first."""
        with self._store.lock:
            ordered = sorted(self._store.records.values(), key=lambda each: (each.submitted, each.id), reverse=True)
            return [self._job(record) for record in ordered]

    def get(self, job: str) -> Job:
        """One job. Raises JobError(404)."""
        with self._store.lock:
            record = self._store.records.get(job)
            if record is None:
                raise JobError(404, f"no job is called {job!r}")
            return self._job(record)

    def owner(self, job: str) -> str:
        """Who submitted a job. It waits for no lock, so the event loop may ask. Raises JobError(404)."""
        record = self._store.records.get(job)
        if record is None:
            raise JobError(404, f"no job is called {job!r}")
        return record.owner

    def spec(self, job: str) -> Spec:
        """The resolved spec of a job. Raises JobError."""
        self.get(job)
        return self._store.spec(job)

    def submit(self, data: Any, owner: str) -> Job:
        """Take a job in: its spec is checked, its folder made, and its turn will come.

        Raises:
            JobError: 422 a spec that cannot be run, 403 an input that may not be read, 409 an output that is taken,
                503 a cluster that is down.
        """
        try:
            spec = parse_spec(data, "spec")
            name = job_name(spec.output, self.root)
            spec = with_own_preset(spec.model_copy(update={"output": self.root.url(name)}))  # it reads the output
        except SpecError as error:
            raise JobError(422, str(error), error.faults) from None
        self._check_free(name)
        check_chat(spec, self.policy)
        check_scorers(spec.scorers, self._scorers)
        check_inputs(spec, self.policy)
        cpus = least_cpus_of(spec, self._ray)
        with self._store.lock:
            self._check_free(name)
            try:
                open_output(spec)
                record = Record(name, owner, now(), cpus, epoch=secrets.token_hex(4))
                self._store.write(record)
            except Refused as error:
                raise JobError(409, str(error)) from None
            except OSError as error:
                raise JobError(507, f"{name}: cannot write there ({error.strerror or error})") from None
            log.info("job %s submitted by %s", name, owner)
            self._wake.set()
            return self._job(record)

    def cancel(self, job: str) -> Job:
        """Stop a job, or take it out of the queue. What it has finished is kept. Raises JobError."""
        with self._store.lock:
            now_ = self.get(job)
            if now_.state in ENDED:
                raise JobError(409, f"{job} has ended already ({now_.state})")
            record = now_.record.but(wanted="stop")
            if not record.launched:
                record = record.but(ended="cancelled", finished=now(), message=None)
            self._store.write(record)
            self._wake.set()
            return self._job(record)

    def resume(self, job: str, retry_failed: bool = False, changes: Sequence[str] = ()) -> Job:
        """Put a job that has ended into the queue again; it goes on from where it is.

        Args:
            changes: to its resources, each as `resources.KEY=VALUE`. They are stored in its spec.

        Raises:
            JobError: 409 a job that has not ended, and for the changes as `submit`.
        """
        record = self._check_ended(job, "resume")
        scoring = () if retry_failed else record.changes or ()
        changed, cpus = self._with_resources(job, changes, scoring) if changes else (None, record.cpus)
        with self._store.lock:
            record = self._check_ended(job, "resume").but(retry_failed=retry_failed)
            if retry_failed:  # it curates again, even if it added scores last
                record = record.but(changes=None, decision=None)
            if changed is not None:
                try:
                    open_output(changed)
                except Refused as error:
                    raise JobError(409, str(error)) from None
                record = record.but(cpus=cpus)
                if record.changes is not None:  # else those of its scoring would win over the stored ones
                    record = record.but(changes=[*record.changes, *changes])
            self._store.write(record.queued_again("resume"))
            self._wake.set()
            return self.get(job)

    def _with_resources(self, job: str, changes: Sequence[str], scoring: Sequence[str]) -> tuple[Spec, float]:
        """The job's spec with these changes, and its least CPUs together with those of an unfinished scoring."""
        for change in changes:
            if not change.startswith("resources."):
                raise JobError(422, f"--set {change}: only keys of resources can change when a job is resumed")
        try:
            stored = resolve(self.root.url(job), tuple(changes))
            running = resolve(self.root.url(job), (*scoring, *changes))
        except SpecError as error:
            raise JobError(422, str(error), error.faults) from None
        return stored, least_cpus_of(running, self._ray)

    def score(self, job: str, scoring: Scoring) -> Job:
        """Put an ended job into the queue again, to add scores to the clips of its dataset.

        Raises:
            JobError: 409 a job that has not ended, 422 changes that cannot be made or a decision that is not there,
                403 a server that may not be asked, 503 a cluster that is down.
        """
        self._check_ended(job, "score")
        try:
            spec = resolve(self.root.url(job), scoring.changes)
            if scoring.decision is not None:
                read_decision(Dataset(self.storage(job).root), scoring.decision)
        except (SpecError, DatasetError) as error:
            raise JobError(422, str(error), getattr(error, "faults", None)) from None
        check_chat(spec, self.policy)
        check_scorers(named_scorers(scoring.changes), self._scorers)
        cpus = least_cpus_of(spec, self._ray)
        with self._store.lock:
            record = self._check_ended(job, "score").but(changes=list(scoring.changes), decision=scoring.decision)
            self._store.write(record.but(cpus=cpus).queued_again("score"))
            self._wake.set()
            return self.get(job)

    def add(self, job: str, uris: Sequence[str]) -> Job:
        """Put an ended job into the queue again, with these inputs after those that it has.

        Raises:
            JobError: 409 a job that has not ended, and for the inputs as `submit`.
        """
        with self._store.lock:
            record = self._check_ended(job, "add to").but(changes=None, decision=None, retry_failed=False)
            spec = self._store.spec(job)
            check_inputs(spec.with_input(uris=list(uris)), self.policy)
            every = distinct([*filter(is_there, spec.input.uris), *uris])  # the clips of one that is gone stay
            try:
                open_output(spec.with_input(uris=list(every.values())), add=True)
            except Refused as error:
                raise JobError(409, str(error)) from None
            self._store.write(record.queued_again("add"))
            self._wake.set()
            return self.get(job)

    def _check_ended(self, job: str, what: str) -> Record:
        found = self.get(job)
        if found.state not in ENDED:
            raise JobError(409, f"{job} has not ended ({found.state}); there is nothing to {what}")
        return found.record

    def holders(self, job: str) -> Sequence[Holder]:
        """Who still needs a job's dataset. Raises JobError(404)."""
        self.get(job)
        with afresh():
            return holders_of(self.storage(job))

    def delete(self, job: str, despite: Collection[str] = (), by: str = "the operator") -> None:
        """Delete an ended job and its dataset.

        Args:
            despite: the ids of its `holders`, all of which the user must have confirmed.
            by: who asks, for the log.

        Raises:
            JobError: 409 a job that has not ended, or that has another holder.
        """
        with self._store.lock:
            now_ = self.get(job)
            if now_.state not in ENDED:
                raise JobError(409, f"{job} has not ended ({now_.state}); cancel it first")
            holders = self.holders(job)
            check_confirmed(job, holders, despite)
            self._store.write(now_.record.but(wanted="delete"))
            # From here on, even a service that is killed finishes the deletion.
            although = "".join(f"; {holder.about}" for holder in holders)
            log.info("job %s of %s deleted by %s, with %s%s", job, now_.record.owner, by, now_.output, although)
            self._store.delete(job)
            self._scheduler.not_before.pop(job, None)
        with suppress(RayUnreachable, UnknownRayJob):
            self._ray.forget(now_.record.ray_id)

    def progress(self, job: str) -> tuple[LiveJob | None, Tally]:
        """What a job last said of itself, be it running or not, and what its dataset holds. Raises JobError."""
        self.get(job)
        return read_live(self.storage(job)), self._store.tally(job)

    def logs(self, job: str) -> str:
        """What a job has printed, all attempts. Raises JobError."""
        found = self.get(job).record
        saved = log_so_far(self.storage(job), found)
        if found.launched and not found.ended:
            with suppress(UnknownRayJob):
                try:
                    return saved + headline(found) + self._ray.logs(found.ray_id)
                except RayUnreachable as error:
                    raise JobError(503, str(error)) from None
        return saved

    @property
    def ray(self) -> RayJobs:
        return self._ray

    def storage(self, job: str) -> Storage:
        """The dataset directory of a job."""
        return self._store.storage(job)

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

    def tick(self) -> None:
        """Ask Ray once, take note of what has ended, and start what may start."""
        self._scheduler.tick()

    def _job(self, record: Record) -> Job:
        place = waits_for = None
        state: State
        if record.ended is not None:
            state = record.ended
        elif record.wanted == "stop":
            state = "stopping"
        elif not record.launched:
            state = "queued"
            waiting = self._store.unfinished(launched=False)
            place = 1 + sorted(waiting, key=lambda each: (each.submitted, each.id)).index(record)
            waits_for = self._scheduler.why_waiting(record)
        else:
            seen = self._scheduler.seen.get(record.ray_id)
            state = "starting" if seen is None or seen.status == "PENDING" else "running"
        return Job(record, state, self.root.url(record.id), place, waits_for)

    def _check_free(self, name: str) -> None:
        with self._store.lock:
            if name in self._store.records:
                said = f"{name} is taken by a job of {self._store.records[name].owner}; choose another"
                raise JobError(409, f"output {said}", {"output": said})
