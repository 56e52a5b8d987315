"""The service's jobs. Each is a dataset directory below one root; Ray runs it; a thread keeps all of them going.

A training run is such a job too: its directory is the run's output, and Ray runs `clipmill train --ray` for it.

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
from itertools import count
from typing import Any

from curation.data_files import read_yaml
from curation.dataset.storage import Storage
from curation.dataset.store_cache import afresh
from curation.fetch.input_policy import InputPolicy
from curation.fetch.store_urls import distinct
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.inputs.sources import is_there
from pipelines.inputs.uploads import FOLDER as UPLOADS
from pipelines.job.cluster.ray_jobs import RayJobs, RayUnreachable, UnknownRayJob
from pipelines.job.preflight import Refused, open_output
from pipelines.job.status.live import LiveJob, read_live
from pipelines.service._admission import Needs, check_inputs, check_models, check_scorers, job_name, least_needs_of
from pipelines.service._logs import LOG, headline, log_so_far
from pipelines.service._scheduler import Scheduler
from pipelines.service._store import JobError, JobStore
from pipelines.service.holders import Holder, check_confirmed, check_may_replace_model, holders_of, readers_of
from pipelines.service.record import (
    ENDED,
    RUN_FILE,
    UPLOAD_LIMIT,
    Record,
    State,
    now,
)
from pipelines.service.runs import CheckedRun, RunOrder, check_run, read_run_file, replaces_a_model, resumed_order
from pipelines.service.tally import Tally
from pipelines.spec import Spec, SpecError, parse_spec
from pipelines.spec.changes import Scoring, named_scorers, resolve
from pipelines.spec.presets import with_own_preset

__all__ = ["LOG", "Job", "JobError", "Jobs"]

_TICK_S = 1.0
_LONGEST_STEM = 90  # of a name, which leaves room for a number

log = logging.getLogger("clipmill.service")


@dataclass(frozen=True)
class Job:
    """A job as others see it."""

    record: Record
    state: State
    output: str
    place: int | None  # in the queue, from 1
    waits_for: str | None = None  # why it is still in the queue, or why a run has no workers yet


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
        upload_limit: int = UPLOAD_LIMIT,
    ) -> None:
        """Read the jobs that are there; `keep_going` starts working on them.

        Args:
            root: folder or URL below which every job has its dataset directory.
            limit: how many jobs may run at once.
            installed: the cluster has clipmill; do not send this checkout's code with each job.
            scorers: the `module:name` that jobs may name, besides those that installed packages offer.
            upload_limit: the bytes that may be uploaded to all jobs of one owner.
        """
        self._store = JobStore(root)
        self._scheduler = Scheduler(self._store, ray, policy, limit, installed, scorers)
        self.root, self.tallies, self.policy = self._store.root, self._store.tallies, policy
        self._ray, self._scorers, self.upload_limit = ray, scorers, upload_limit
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
        self.check_has_dataset(job)
        return self._store.spec(job)

    def settings(self, job: str) -> dict[str, Any]:
        """A job's spec or a run's run file, with every default written out. Raises JobError."""
        if self.get(job).record.kind == "run":
            return dict(read_yaml(self._store.run_file(job)))
        return self.spec(job).model_dump(mode="json")

    def check_has_dataset(self, job: str) -> None:
        """Raises JobError: 404 no such job, 409 a training run."""
        if self.get(job).record.kind == "run":
            raise JobError(409, f"{job} is a training run, and this works only for a job with a dataset")

    def check_takes_uploads(self, job: str) -> Record:
        """Raises JobError: 404 no such job, 409 a run or a job that may be reading its inputs, 403 uploads are off."""
        self._check_uploads_are_on()
        self.check_has_dataset(job)
        found = self.get(job)
        if found.state not in (*ENDED, "uploading"):
            raise JobError(409, f"{job} has not ended ({found.state}); add videos once it has")
        return found.record

    def _check_uploads_are_on(self) -> None:
        if not self.upload_limit:
            raise JobError(403, "this service takes no uploads; its operator can set --upload-limit")

    def submit(self, data: Any, owner: str, upload: bool = False) -> Job:
        """Take a job in: its spec is checked, its folder made, and its turn will come.

        Args:
            upload: it waits for uploads until `add` queues it, and needs no other input.

        Raises:
            JobError: 422 a spec that cannot be run, 403 an input that may not be read, 409 an output that is taken,
                503 a cluster that is down.
        """
        if upload:
            self._check_uploads_are_on()
            data = _with_an_input(data)
        try:
            spec = parse_spec(data, "spec")
            name = job_name(spec.output, self.root)
            spec = with_own_preset(spec.model_copy(update={"output": self.root.url(name)}))  # it reads the output
        except SpecError as error:
            raise JobError(422, str(error), error.faults) from None
        self._check_free(name)
        check_models(spec, self.policy)
        check_scorers(spec.scorers, self._scorers)
        if upload:
            named = [uri for uri in spec.input.uris if uri != UPLOADS]
            if named:
                check_inputs(spec.with_input(uris=named), self.policy)
            spec = spec.with_input(uris=[*named, self.storage(name).url(UPLOADS)])
        else:
            check_inputs(spec, self.policy)
        needs = least_needs_of(spec, self._ray)
        with self._store.lock:
            self._check_free(name)
            try:
                open_output(spec)
                record = Record(name, owner, now(), needs.cpus, gpus=needs.gpus, epoch=secrets.token_hex(4))
                if upload:
                    record = record.but(wanted="upload")
                self._store.write(record)
            except Refused as error:
                raise JobError(409, str(error)) from None
            except OSError as error:
                raise JobError(507, f"{name}: cannot write there ({error.strerror or error})") from None
            log.info("job %s submitted by %s", name, owner)
            self._wake.set()
            return self._job(record)

    def check_run(self, order: RunOrder) -> CheckedRun:
        """Check a new training run against the policy, its data and the cluster. Raises JobError as `submit`."""
        name, data = read_run_file(order, self.root)
        self._check_empty(name)
        return check_run(order, name, data, self.root, self.policy, self._ray)

    def submit_run(self, order: RunOrder, owner: str) -> Job:
        """Take a training run in. Raises JobError as `submit`."""
        run = self.check_run(order)
        record = run.applied_to(Record(run.name, owner, now(), run.cpus, epoch=secrets.token_hex(4), action="train"))
        with self._store.lock:
            self._check_empty(run.name)
            try:
                self._store.write(record)  # first, so that a kill leaves nothing that the service cannot delete
                self.storage(run.name).write(RUN_FILE, run.text.encode())
            except OSError as error:
                raise JobError(507, f"{run.name}: cannot write there ({error.strerror or error})") from None
            log.info("run %s submitted by %s", run.name, owner)
            self._wake.set()
            return self._job(record)

    def free_name(self, wanted: str) -> str:
        """Return this name, with a number if it is taken."""
        stem = wanted[:_LONGEST_STEM]
        names = (stem if number == 1 else f"{stem}-{number}" for number in count(1))
        return next(name for name in names if not self.root.exists(name))

    @property
    def paused_by(self) -> str | None:
        """Who has paused the queue; None while it moves."""
        return self._store.paused_by

    def pause(self, by: str) -> None:
        """Start nothing until `unpause`, also after a restart of the service. What runs is not disturbed."""
        with self._store.lock:
            self._store.pause(by)
        log.info("queue paused by %s", by)

    def unpause(self, by: str) -> None:
        """Let the queue move again."""
        with self._store.lock:
            self._store.pause(None)
        log.info("queue resumed by %s", by)
        self._wake.set()

    def cancel(self, job: str, by: str = "") -> Job:
        """Stop a job, or take it out of the queue. What it has finished is kept. Raises JobError.

        Args:
            by: who asks, for the log and a run's message.
        """
        with self._store.lock:
            now_ = self.get(job)
            if now_.state in ENDED:
                raise JobError(409, f"{job} has ended already ({now_.state})")
            says_who = by and now_.record.kind == "run"  # scripts compare a job's status with "cancelled"
            record = now_.record.but(wanted="stop", message=f"stopped by {by}" if says_who else None)
            if not record.launched:
                record = record.but(ended="cancelled", finished=now())
            self._store.write(record)
            log.info("job %s stopped by %s", job, by or "a program")
            self._wake.set()
            return self._job(record)

    def resume(
        self, job: str, retry_failed: bool = False, changes: Sequence[str] = (), despite: Collection[str] = ()
    ) -> Job:
        """Put a job that has ended into the queue again; it goes on from where it is.

        Args:
            changes: to its resources, each as `resources.KEY=VALUE`. They are stored in its spec. For a run, they are
                to its run file, or to its `workers`.
            despite: the ids of the runs that read a model which the changes replace.

        Raises:
            JobError: 409 a job that has not ended or whose model is read, and for the changes as `submit`.
        """
        record = self._check_ended(job, "resume")
        if record.kind == "run":
            return self._resume_run(record, changes, despite)
        scoring = () if retry_failed else record.changes or ()
        changed, needs = self._with_resources(job, changes, scoring) if changes else (None, Needs(record.cpus))
        with self._store.lock:
            record = self._check_ended(job, "resume").but(retry_failed=retry_failed)
            if retry_failed:  # it curates again, even if it added scores last
                record = record.but(changes=None, decision=None)
            if changed is not None:
                try:
                    open_output(changed)
                except Refused as error:
                    raise JobError(409, str(error)) from None
                record = record.but(cpus=needs.cpus, gpus=needs.gpus)
                if record.changes is not None:  # else those of its scoring would win over the stored ones
                    record = record.but(changes=[*record.changes, *changes])
            self._store.write(record.queued_again("resume"))
            self._wake.set()
            return self.get(job)

    def _resume_run(self, record: Record, changes: Sequence[str], despite: Collection[str]) -> Job:
        changed = None
        if changes:
            order = resumed_order(record, self._store.run_file(record.id), changes)
            changed = check_run(order, *read_run_file(order, self.root), self.root, self.policy, self._ray)
        with self._store.lock:
            record = self._check_ended(record.id, "resume")
            if changed is not None:
                if replaces_a_model(self.storage(record.id), self._store.run_file(record.id), changed.text):
                    check_may_replace_model(record.id, self.holders(record.id), despite)
                self.storage(record.id).write(RUN_FILE, changed.text.encode())
                record = changed.applied_to(record)
            self._store.write(record.queued_again("resume"))
            self._wake.set()
            return self.get(record.id)

    def _with_resources(self, job: str, changes: Sequence[str], scoring: Sequence[str]) -> tuple[Spec, Needs]:
        """The job's spec with these changes, and its least needs together with those of an unfinished scoring."""
        for change in changes:
            if not change.startswith("resources."):
                raise JobError(422, f"--set {change}: only keys of resources can change when a job is resumed")
        try:
            stored = resolve(self.root.url(job), tuple(changes))
            running = resolve(self.root.url(job), (*scoring, *changes))
        except SpecError as error:
            raise JobError(422, str(error), error.faults) from None
        return stored, least_needs_of(running, self._ray)

    def score(self, job: str, scoring: Scoring) -> Job:
        """Put an ended job into the queue again, to add scores to the clips of its dataset.

        Raises:
            JobError: 409 a job that has not ended, 422 changes that cannot be made or a decision that is not there,
                403 a server that may not be asked, 503 a cluster that is down.
        """
        self.check_has_dataset(job)
        self._check_ended(job, "score")
        try:
            spec = resolve(self.root.url(job), scoring.changes)
            if scoring.decision is not None:
                read_decision(Dataset(self.storage(job).root), scoring.decision)
        except (SpecError, DatasetError) as error:
            raise JobError(422, str(error), getattr(error, "faults", None)) from None
        check_models(spec, self.policy)
        check_scorers(named_scorers(scoring.changes), self._scorers)
        needs = least_needs_of(spec, self._ray)
        with self._store.lock:
            record = self._check_ended(job, "score").but(changes=list(scoring.changes), decision=scoring.decision)
            self._store.write(record.but(cpus=needs.cpus, gpus=needs.gpus).queued_again("score"))
            self._wake.set()
            return self.get(job)

    def add(self, job: str, uris: Sequence[str], uploads: bool = False) -> Job:
        """Put an ended job into the queue again, with these inputs after those that it has.

        Args:
            uploads: its uploads are an input too. A job that waits for them is queued for the first time.

        Raises:
            JobError: 409 a job that has not ended or has no uploads, and for the inputs as `submit`.
        """
        if not uris and not uploads:
            raise JobError(422, "uris: name at least 1 input, or upload videos")
        with self._store.lock:
            record = self.get(job).record
            if record.wanted == "upload":
                record = record.but(wanted="run", submitted=now())
            else:
                record = self._check_ended(job, "add to").but(changes=None, decision=None, retry_failed=False)
                record = record.queued_again("add")
            spec = self.spec(job)
            if uris:
                check_inputs(spec.with_input(uris=list(uris)), self.policy)
            if uploads:
                if not self.storage(job).exists(UPLOADS):
                    raise JobError(409, f"nothing has been uploaded to {job} yet")
                uris = [*uris, self.storage(job).url(UPLOADS)]
            every = distinct([*filter(is_there, spec.input.uris), *uris])  # the clips of one that is gone stay
            try:
                open_output(spec.with_input(uris=list(every.values())), add=True)
            except Refused as error:
                raise JobError(409, str(error)) from None
            self._store.write(record)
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
            holders = holders_of(self.storage(job))
        with self._store.lock:
            return [*holders, *readers_of(job, self._store.records.values(), holders, self.root)]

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
        elif record.wanted == "upload":
            state, waits_for = "uploading", "waits for its videos"
        elif not record.launched:
            state = "queued"
            waiting = self._store.unfinished(launched=False)
            place = 1 + sorted(waiting, key=lambda each: (each.submitted, each.id)).index(record)
            waits_for = self._scheduler.why_waiting(record)
        else:
            state = "starting" if self._scheduler.is_starting(record) else "running"
            waits_for = self._scheduler.why_waiting(record)
        return Job(record, state, self.root.url(record.id), place, waits_for)

    def _check_free(self, name: str) -> None:
        with self._store.lock:
            if taken := self._store.records.get(name):
                said = f"{name} is taken by a {taken.kind} of {taken.owner}; choose another"
                raise JobError(409, f"output {said}", {"output": said})

    def _check_empty(self, name: str) -> None:
        """A run would resume from what is there, and a checkpoint has a pickle."""
        self._check_free(name)
        if self.root.exists(name) and (name not in self.root.folders("") or self.storage(name).names("")):
            said = f"{name} is there already, and is not empty; choose another"
            raise JobError(409, f"output {said}", {"output": said})


def _with_an_input(data: Any) -> Any:
    """A spec needs an input, and the place of its uploads is known only once its output has been checked."""
    if not isinstance(data, dict) or not isinstance(given := data.get("input", {}), dict):
        return data
    return data | {"input": given | {"uris": given.get("uris") or [UPLOADS]}}
