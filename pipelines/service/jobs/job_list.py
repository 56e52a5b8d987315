"""What a service's jobs are doing. Nothing here changes one.

It follows from a job's record (`service.json`) and from what Ray says of its last attempt. Neither is kept anywhere
else, so a service that is killed and started again shows the same jobs.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from itertools import count
from typing import Any

from curation.data_files import read_yaml
from curation.runs.files import SampleOrder
from curation.storage.storage import Storage
from curation.storage.store_cache import afresh
from pipelines.job.cluster.ray_jobs import RayJobs, RayUnreachable, UnknownRayJob
from pipelines.job.status.live import LiveJob, read_live
from pipelines.service.jobs.holders import Holder, holders_of, readers_of
from pipelines.service.jobs.logs import headline, log_so_far
from pipelines.service.jobs.record import Record, State
from pipelines.service.jobs.scheduler import Scheduler
from pipelines.service.jobs.store import JobError, JobStore
from pipelines.service.jobs.tally import Tally
from pipelines.spec import Spec

_LONGEST_STEM = 90  # of a name, which leaves room for a number


@dataclass(frozen=True)
class Job:
    """A job as others see it."""

    record: Record
    state: State
    output: str
    place: int | None  # in the queue, from 1
    waits_for: str | None = None  # why it is still in the queue, or why a run has no workers yet


class JobList:
    """Every method may be called from any thread."""

    def __init__(self, store: JobStore, scheduler: Scheduler, ray: RayJobs) -> None:
        self.store, self._scheduler, self._ray = store, scheduler, ray
        self.root = store.root

    def list(self) -> list[Job]:
        """All jobs and runs, the one submitted last first."""
        with self.store.lock:
            return [self._job(record) for record in self._newest_first() if record.kind != "sample"]

    def samples(self, run: str) -> Sequence[Job]:
        """The samples of a run, the newest first."""
        with self.store.lock:
            return [self._job(each) for each in self._newest_first() if each.kind == "sample" and run in each.reads]

    def _newest_first(self) -> Sequence[Record]:
        return sorted(self.store.records.values(), key=lambda each: (each.submitted, each.id), reverse=True)

    def get(self, job: str) -> Job:
        """One job. Raises JobError(404)."""
        with self.store.lock:
            record = self.store.records.get(job)
            if record is None:
                raise JobError(404, f"no job is called {job!r}")
            return self._job(record)

    def get_run(self, run: str) -> Job:
        """One training run. Raises JobError(404)."""
        found = self.get(run)
        if found.record.kind != "run":
            raise JobError(404, f"{run} is no training run")
        return found

    def owner(self, job: str) -> str:
        """Who submitted a job. It waits for no lock, so the event loop may ask. Raises JobError(404)."""
        record = self.store.records.get(job)
        if record is None:
            raise JobError(404, f"no job is called {job!r}")
        return record.owner

    def spec(self, job: str) -> Spec:
        """The resolved spec of a job. Raises JobError."""
        self.check_has_dataset(job)
        return self.store.spec(job)

    def settings(self, job: str) -> dict[str, Any]:
        """A job's spec or a run's run file, with every default written out. Raises JobError."""
        if self.get(job).record.kind == "run":
            return dict(read_yaml(self.store.run_file(job)))
        if self.get(job).record.kind == "sample":
            return asdict(SampleOrder.read(self.storage(job)))
        return self.spec(job).model_dump(mode="json")

    def check_has_dataset(self, job: str) -> None:
        """Raises JobError: 404 no such job, 409 a training run."""
        if (kind := self.get(job).record.kind) != "job":
            what = "a training run" if kind == "run" else "a sample"
            raise JobError(409, f"{job} is {what}, and this works only for a job with a dataset")

    @property
    def paused_by(self) -> str | None:
        """Who has paused the queue; None while it moves."""
        return self.store.paused_by

    def free_name(self, wanted: str) -> str:
        """Return this name, with a number if it is taken."""
        stem = wanted[:_LONGEST_STEM]
        names = (stem if number == 1 else f"{stem}-{number}" for number in count(1))
        return next(name for name in names if not self.root.exists(name))

    def holders(self, job: str) -> Sequence[Holder]:
        """Who still needs a job's dataset. Raises JobError(404)."""
        self.get(job)
        with afresh():
            holders = holders_of(self.storage(job))
        with self.store.lock:
            return [*holders, *readers_of(job, self.store.records.values(), holders, self.root)]

    def progress(self, job: str) -> tuple[LiveJob | None, Tally]:
        """What a job last said of itself, be it running or not, and what its dataset holds. Raises JobError."""
        self.get(job)
        return read_live(self.storage(job)), self.store.tally(job)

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
        return self.store.storage(job)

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
            waiting = self.store.unfinished(launched=False)
            place = 1 + sorted(waiting, key=lambda each: (each.submitted, each.id)).index(record)
            waits_for = self._scheduler.why_waiting(record)
        else:
            state = "starting" if self._scheduler.is_starting(record) else "running"
            waits_for = self._scheduler.why_waiting(record)
        return Job(record, state, self.root.url(record.id), place, waits_for)
