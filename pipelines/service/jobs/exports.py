"""Exports for trainers that the service writes, one at a time, into the data sets of its jobs.

What is known of them is in memory: after a restart they are started again by the same request, and carry on.
"""

import logging
import threading
from dataclasses import dataclass, field
from typing import Literal

from curation.dataset.column_reader import SchemaError
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.store import JobError
from pipelines.trainers.plan import ExportPlan
from pipelines.trainers.run import Order, export_for, place, preview

log = logging.getLogger("clipmill.service")


@dataclass
class Export:
    """An export, planned or written."""

    order: Order
    plan: ExportPlan
    folder: str
    state: Literal["planned", "running", "succeeded", "failed"] = "planned"
    done: int = 0
    """Clips of `plan.clips` that are written."""
    message: str | None = None
    """Why it failed."""


@dataclass
class Exports:
    """The exports of all jobs. Every method may be called from any thread."""

    jobs: Jobs
    _known: dict[str, dict[str, Export]] = field(default_factory=dict)  # by job, then by folder
    _lock: threading.Lock = field(default_factory=threading.Lock)
    _turn: threading.Lock = field(default_factory=threading.Lock)

    def list(self, job: str) -> list[Export]:
        """Those of a job since the service was started. Raises JobError(404)."""
        self.jobs.get(job)
        with self._lock:
            return list(self._known.get(job, {}).values())

    def plan(self, job: str, order: Order) -> Export:
        """What an export would hold. Raises JobError: 404 no such job, 409 it cannot be met."""
        self.jobs.check_has_dataset(job)
        dataset = Dataset(self.jobs.storage(job).root)
        try:
            folder = place(dataset, order)
            return Export(order, preview(dataset, order, folder), str(folder))
        except (DatasetError, SchemaError, OSError) as error:
            raise JobError(409, str(error)) from None

    def start(self, job: str, order: Order) -> Export:
        """Begin to write an export. Raises JobError as `plan` does, and 409 while the same one is being written."""
        export = self.plan(job, order)
        export.state = "running"
        with self._lock:
            known = self._known.setdefault(job, {})
            if export.folder in known and known[export.folder].state == "running":
                raise JobError(409, f"{export.folder} is being written")
            known[export.folder] = export
        threading.Thread(target=self._write, args=(job, export), name="export", daemon=True).start()
        return export

    def _write(self, job: str, export: Export) -> None:
        def note(done: int, clips: int) -> None:
            export.done = done

        dataset = Dataset(self.jobs.storage(job).root)
        try:
            with self._turn:
                export_for(dataset, export.order, place(dataset, export.order), note)
            export.state = "succeeded"
        except (DatasetError, SchemaError, OSError) as error:
            export.state, export.message = "failed", str(error)
        except Exception as error:  # else it would be running for ever
            log.exception("export of %s", job)
            export.state, export.message = "failed", f"{type(error).__name__}; the service's log says more"
