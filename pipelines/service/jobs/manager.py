"""The service's jobs. Each is a dataset directory below one root; Ray runs it; a thread keeps all of them going.

A training run is such a job too: its directory is the run's output, and Ray runs `clipmill train --ray` for it.

This module has what changes a job, `job_list` what is known of one, and `training.orders` what only runs need. A job
whose driver died (a kill, a lost node, a lost cluster) is started again; one that ended by itself is not.
"""

import logging
import secrets
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from curation.fetch.input_policy import InputPolicy
from curation.fetch.passwords import remember_spec
from curation.fetch.store_urls import distinct
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.errors import Refused
from pipelines.inputs.folder import has_films_name
from pipelines.inputs.sources import is_there
from pipelines.inputs.upload_captions import FOLDER as UPLOADS
from pipelines.inputs.upload_captions import end_upload, is_unfinished, note_unfinished
from pipelines.job.cluster.ray_jobs import RayJobs, RayUnreachable, UnknownRayJob
from pipelines.job.output import open_output
from pipelines.service.jobs.admission import (
    Needs,
    check_inputs,
    check_models,
    check_passwords,
    check_scorers,
    job_name,
    least_needs_of,
)
from pipelines.service.jobs.holders import check_confirmed
from pipelines.service.jobs.job_list import Job, JobList
from pipelines.service.jobs.record import (
    ENDED,
    UPLOAD_LIMIT,
    Record,
    now,
)
from pipelines.service.jobs.scheduler import Scheduler
from pipelines.service.jobs.store import JobError, JobStore
from pipelines.spec import Spec, SpecError, chat_keys, parse_spec
from pipelines.spec.changes import Scoring, named_scorers, resolve
from pipelines.spec.presets import with_preset

log = logging.getLogger("clipmill.service")


class Jobs(JobList):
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
        store = JobStore(root)
        super().__init__(store, Scheduler(store, ray, policy, limit, installed, scorers), ray)
        self.policy, self._scorers, self.upload_limit = policy, scorers, upload_limit
        self.captions_lock = threading.Lock()
        """Held while uploaded captions are collected or merged. Take it before the store's lock."""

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
        check_passwords(data)
        try:
            spec = parse_spec(data, "spec")
            name = job_name(spec.output, self.root)
            spec = with_preset(spec.model_copy(update={"output": self.root.url(name)}))  # it reads the output
        except SpecError as error:
            raise JobError(422, str(error), error.faults) from None
        self.check_free(name)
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
        with self.store.lock:
            self.check_free(name)
            with writing_to(name):
                open_output(spec)
                remember_spec(spec.model_dump(mode="json"), name)
                if spec.models.chat and spec.models.chat.key is None:  # its inputs were checked, and its pages score
                    chat_keys.allow(spec.models.chat.key_pairs())
                record = Record(name, owner, now(), needs.cpus, gpus=needs.gpus, epoch=secrets.token_hex(4))
                job = self.queue(record.but(wanted="upload") if upload else record)
            log.info("job %s submitted by %s", name, owner)
            return job

    def queue(self, record: Record) -> Job:
        """Store a job's record, and let the scheduler look at it now. Hold the store's lock."""
        self.store.write(record)
        self._scheduler.wake()
        return self._job(record)

    def pause(self, by: str) -> None:
        """Start nothing until `unpause`, also after a restart of the service. What runs is not disturbed."""
        with self.store.lock:
            self.store.pause(by)
        log.info("queue paused by %s", by)

    def unpause(self, by: str) -> None:
        """Let the queue move again."""
        with self.store.lock:
            self.store.pause(None)
        log.info("queue resumed by %s", by)
        self._scheduler.wake()

    def cancel(self, job: str, by: str = "") -> Job:
        """Stop a job, or take it out of the queue. What it has finished is kept. Raises JobError.

        Args:
            by: who asks, for the log and a run's message.
        """
        with self.store.lock:
            now_ = self.get(job)
            if now_.state in ENDED:
                raise JobError(409, f"{job} has ended already ({now_.state})")
            if now_.state == "uploading":
                note_unfinished(self.storage(job))
            says_who = by and now_.record.kind == "run"  # scripts compare a job's status with "cancelled"
            record = now_.record.but(wanted="stop", message=f"stopped by {by}" if says_who else None)
            if not record.launched:
                record = record.but(ended="cancelled", finished=now())
            stopped = self.queue(record)
            log.info("job %s stopped by %s", job, by or "a program")
            return stopped

    def resume(self, job: str, retry_failed: bool = False, changes: Sequence[str] = ()) -> Job:
        """Put a job that has ended into the queue again; it goes on from where it is.

        Args:
            changes: to its resources, each as `resources.KEY=VALUE`. They are stored in its spec.

        Raises:
            JobError: 409 a job that has not ended or whose upload is unfinished, and for the changes as `submit`.
        """
        record = self.check_ended(job, "resume")
        self.check_has_dataset(job)
        scoring = () if retry_failed else record.changes or ()
        changed, needs = self._with_resources(job, changes, scoring) if changes else (None, Needs(record.cpus))
        with self.store.lock:
            record = self.check_ended(job, "resume").but(retry_failed=retry_failed)
            if retry_failed or record.changes is None:  # scoring reads no input
                self._check_upload_is_whole(job)
            if retry_failed:  # it curates again, even if it added scores last
                record = record.but(changes=None, decision=None)
            if changed is not None:
                with writing_to(job):
                    open_output(changed)
                record = record.but(cpus=needs.cpus, gpus=needs.gpus)
                if record.changes is not None:  # else those of its scoring would win over the stored ones
                    record = record.but(changes=[*record.changes, *changes])
            return self.queue(record.queued_again("resume"))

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
        self.check_ended(job, "score")
        try:
            spec = resolve(self.root.url(job), scoring.changes)
            if scoring.decision is not None:
                read_decision(Dataset(self.storage(job).root), scoring.decision)
        except (SpecError, DatasetError) as error:
            raise JobError(422, str(error), getattr(error, "faults", None)) from None
        check_models(spec, self.policy)
        check_scorers(named_scorers(scoring.changes), self._scorers)
        needs = least_needs_of(spec, self._ray)
        with self.store.lock:
            record = self.check_ended(job, "score").but(changes=list(scoring.changes), decision=scoring.decision)
            record = record.but(only=scoring.only)
            return self.queue(record.but(cpus=needs.cpus, gpus=needs.gpus).queued_again("score"))

    def add(self, job: str, uris: Sequence[str], uploads: bool = False) -> Job:
        """Put an ended job into the queue again, with these inputs after those that it has.

        Args:
            uploads: its uploads are an input too. A job that waits for them is queued for the first time.

        Raises:
            JobError: 409 a job that has not ended or has no uploads, and for the inputs as `submit`.
        """
        if not uris and not uploads:
            raise JobError(422, "uris: name at least 1 input, or upload videos")
        with self.captions_lock, self.store.lock:
            record = self.get(job).record
            if record.wanted == "upload":
                record = record.but(wanted="run", submitted=now())
            else:
                record = self.check_ended(job, "add to").but(changes=None, decision=None, retry_failed=False)
                record = record.queued_again("add")
            spec = self.spec(job)
            if uris:
                check_inputs(spec.with_input(uris=list(uris)), self.policy)
            storage = self.storage(job)
            if uploads and any(map(has_films_name, storage.files_below(UPLOADS))):
                uris = [*uris, storage.url(UPLOADS)]
            elif uploads:  # a job with other inputs may give up an upload that was broken off
                has_others = spec.input.uris != [storage.url(UPLOADS)]
                if not (has_others and record.action == "add" and is_unfinished(storage)):
                    raise JobError(409, f"nothing has been uploaded to {job} yet that is a video")
            every = distinct([*filter(is_there, spec.input.uris), *uris])  # the clips of one that is gone stay
            with writing_to(job):
                open_output(spec.with_input(uris=list(every.values())), add=True)
                remember_spec({"input": list(uris)}, job)
                end_upload(storage)
            return self.queue(record)

    def lower_minimum(self, job: str, min_s: float) -> Job:
        """Put an ended job into the queue again, to make clips of its shots from this length on. Raises JobError."""
        with self.store.lock:
            record = self.check_ended(job, "add to").but(changes=None, decision=None, retry_failed=False)
            self._check_upload_is_whole(job)
            spec = self.spec(job)
            with writing_to(job):
                open_output(spec.model_copy(update={"clips": spec.clips.model_copy(update={"min": min_s})}), add=True)
            return self.queue(record.queued_again("resume"))

    def _check_upload_is_whole(self, job: str) -> None:
        if is_unfinished(self.storage(job)):
            way_out = "send the rest with Add videos, or queue what has arrived with Add"
            raise JobError(409, f"the upload to {job} is unfinished; {way_out}")

    def check_ended(self, job: str, what: str) -> Record:
        """Return the record of a job that has ended. Raises JobError, which says that there is nothing to `what`."""
        found = self.get(job)
        if found.state not in ENDED:
            raise JobError(409, f"{job} has not ended ({found.state}); there is nothing to {what}")
        return found.record

    def delete(self, job: str, despite: Collection[str] = (), by: str = "the operator") -> None:
        """Delete an ended job and its dataset.

        Args:
            despite: the ids of its `holders`, all of which the user must have confirmed.
            by: who asks, for the log.

        Raises:
            JobError: 409 a job that has not ended, or that has another holder.
        """
        with self.store.lock:
            now_ = self.get(job)
            if now_.state not in ENDED:
                raise JobError(409, f"{job} has not ended ({now_.state}); cancel it first")
            holders = self.holders(job)
            check_confirmed(job, holders, despite)
            samples = self.samples(job)
            if any(each.state not in ENDED for each in samples):
                raise JobError(409, f"a sample of {job} has not ended; wait for it, or cancel it on the run's page")
            for sample in samples:
                self.store.delete(sample.record.id)
            self.store.write(now_.record.but(wanted="delete"))
            # From here on, even a service that is killed finishes the deletion.
            although = "".join(f"; {holder.about}" for holder in holders)
            log.info("job %s of %s deleted by %s, with %s%s", job, now_.record.owner, by, now_.output, although)
            self.store.delete(job)
            self._scheduler.not_before.pop(job, None)
        with suppress(RayUnreachable, UnknownRayJob):
            self._ray.forget(now_.record.ray_id)

    def keep_going(self) -> Callable[[], None]:
        """Start the scheduler's thread. Returns what ends it; the jobs go on without it."""
        return self._scheduler.keep_going()

    def tick(self) -> None:
        """Ask Ray once, take note of what has ended, and start what may start."""
        self._scheduler.tick()

    def check_free(self, name: str) -> None:
        """Raises JobError(409) if a job or a run has this name."""
        with self.store.lock:
            if taken := self.store.records.get(name):
                said = f"{name} is taken by a {taken.kind} of {taken.owner}; choose another"
                raise JobError(409, f"output {said}", {"output": said})


@contextmanager
def writing_to(job: str) -> Iterator[None]:
    """Raises JobError: 409 if a job's folder refuses a change, 507 if it cannot be written to."""
    try:
        yield
    except Refused as error:
        raise JobError(409, str(error)) from None
    except OSError as error:
        raise JobError(507, f"{job}: cannot write there ({error.strerror or error})") from None


def _with_an_input(data: Any) -> Any:
    """A spec needs an input, and the place of its uploads is known only once its output has been checked."""
    if not isinstance(data, dict) or not isinstance(given := data.get("input", {}), dict):
        return data
    return data | {"input": given | {"uris": given.get("uris") or [UPLOADS]}}
