"""The jobs below the service's root: their records, specs and dataset directories."""

import logging
import os
import threading
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace

from curation.dataset.copies import forget_copy
from curation.dataset.versions import Versions
from curation.fetch.input_policy import InputPolicy
from curation.fetch.passwords import recalled_in_spec
from curation.runs.files import DATASETS
from curation.storage.storage import Storage
from curation.stored_records import parse_record
from curation.url_secrets import PublicError, public, without_secrets
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.migrations.run import read_migrated
from pipelines.inputs.sources import absolute
from pipelines.inputs.upload_captions import FOLDER as UPLOADS
from pipelines.service.jobs.record import (
    RUN_FILE,
    BadRecord,
    Record,
    is_job_id,
    read_record,
    write_record,
)
from pipelines.service.jobs.tally import Tallies, Tally
from pipelines.spec import Spec, SpecError, parse_spec, read_yaml_text

_PAUSED = ".paused"  # in the root, with the name of who has paused the queue

log = logging.getLogger("clipmill.service")


class JobError(PublicError):
    """A request that cannot be met. `status` is the HTTP status that says so; the message is one sentence; `faults`
    says what is wrong with which key of the spec."""

    def __init__(self, status: int, message: str, faults: Mapping[str, str] | None = None) -> None:
        super().__init__(message)
        self.status = status
        self.faults: dict[str, str] = public(faults or {})


class JobStore:
    """Records in memory, written through to storage. Hold `lock` to read or change `records`."""

    def __init__(self, root: str) -> None:
        """Read the jobs below `root`, and finish deletions that were interrupted."""
        self.root = Storage(absolute(root))
        self.lock = threading.RLock()
        self.records: dict[str, Record] = {}
        self.tallies = Tallies()
        self.root.make_folder()
        self.paused_by: str | None = None
        with suppress(FileNotFoundError):
            self.paused_by = self.root.read(_PAUSED).decode().strip() or "the operator"
        for name in self._folders():
            try:
                record = read_record(self.storage(name), name)
            except BadRecord as error:
                log.error("%s; the folder is left alone", error)
                continue
            if record is not None:
                self.records[name] = record
        for record in [each for each in self.records.values() if each.wanted == "delete"]:
            self.delete(record.id)

    def storage(self, job: str) -> Storage:
        """The dataset directory of a job."""
        return Storage(self.root.url(job))

    def policy_of(self, job: str, policy: InputPolicy) -> InputPolicy:
        """Return the service's policy for one job, which may also read its own uploads."""
        if not self.storage(job).exists(UPLOADS):
            return policy
        own = InputPolicy.of([self.storage(job).url(UPLOADS)])
        return replace(policy, roots=(*policy.roots, *own.roots))

    def unfinished(self, *, launched: bool) -> list[Record]:
        """The jobs that Ray has, or those in the queue."""
        begun = (each for each in self.records.values() if each.wanted != "upload")
        return [each for each in begun if each.launched == launched and each.ended is None]

    def tally(self, job: str) -> Tally:
        return self.tallies.of(Dataset(self.storage(job).root))

    def spec(self, job: str) -> Spec:
        try:
            where = f"{job}/job.yaml"
            data = read_yaml_text(read_migrated(self.storage(job), "job.yaml"), where)
            return parse_spec(recalled_in_spec(data, job) if isinstance(data, dict) else data, where)
        except (OSError, SpecError) as error:
            raise JobError(500, f"{job}: its spec cannot be read ({error})") from None

    def run_file(self, run: str) -> str:
        try:
            return self.storage(run).read(RUN_FILE).decode()
        except (OSError, ValueError) as error:
            raise JobError(500, f"{run}: its run file cannot be read ({error})") from None

    def pause(self, by: str | None) -> None:
        """Record who has paused the queue; with None, that it moves again."""
        if by is None:
            self.root.remove(_PAUSED)
        else:
            self.root.write(_PAUSED, f"{by}\n".encode())
        self.paused_by = by

    def write(self, record: Record) -> None:
        write_record(self.storage(record.id), record)
        self.records[record.id] = record

    def delete(self, job: str) -> None:
        """Delete a dataset directory; what makes it a job goes last, so that a kill leaves something to go on with."""
        storage = self.storage(job)
        if self.records[job].kind == "run":
            _release_versions(storage)
        for entry in storage.fs.ls(storage.path(), detail=True):
            if not str(entry["name"]).endswith("/service.json"):
                storage.fs.rm(entry["name"], recursive=True)
        storage.fs.rm(storage.path(), recursive=True)
        self.records.pop(job, None)
        self.tallies.forget(Dataset(storage.root))

    def _folders(self) -> Iterable[str]:
        if not self.root.exists():
            return []
        entries = self.root.fs.ls(self.root.path(), detail=True)
        names = [str(entry["name"]).rstrip("/").rpartition("/")[2] for entry in entries if entry["type"] == "directory"]
        real = [name for name in names if not (self.root.is_local and os.path.islink(self.root.path(name)))]
        return [name for name in real if is_job_id(name)]


def _release_versions(run: Storage) -> None:
    """End a run's holds on its data, which would otherwise keep their shards for ever."""
    try:
        if run.exists(DATASETS):
            for dataset in parse_record(dict, run.read(DATASETS), run.url(DATASETS))["datasets"]:
                forget_copy(Storage(dataset), run.url())
        if not run.exists("data.json"):
            return
        for each in parse_record(dict, run.read("data.json"), run.url("data.json"))["exports"]:
            versions = Versions(Storage(each["dataset"]), each["export"])
            for hold in versions.holds():
                if hold.kind == "run" and hold.holder == without_secrets(run.url()):
                    versions.drop(hold.name)
                    versions.collect()
    except (OSError, ValueError, KeyError, TypeError) as error:
        log.warning("%s may still hold its data (%s); `clipmill export --release` ends that", run.url(), error)
