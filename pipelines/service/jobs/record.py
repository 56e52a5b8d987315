"""What the service knows about a job beyond its spec, kept in the job's dataset directory as `service.json`.

Written before anything is done that it announces, so that a service killed in between finds the job and carries on.
"""

import json
import re
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from typing import Any, Literal

from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, NewerFormat, parse_record

NAME = "service.json"
RUN_FILE = "run.yaml"
"""Of a training run, in place of a job's `job.yaml`."""
JOB_ID = r"^[A-Za-z0-9][A-Za-z0-9_.-]{0,99}$"
"""A job is called what its dataset folder is called."""
UPLOAD_LIMIT = 20 * 10**9
"""The bytes that one owner may upload, unless the operator says otherwise."""

State = Literal["uploading", "queued", "starting", "running", "stopping", "succeeded", "failed", "cancelled"]
Kind = Literal["job", "run", "sample"]
Action = Literal["curate", "add", "score", "resume", "train", "sample"]
ENDED: tuple[State, ...] = ("succeeded", "failed", "cancelled")
_OF_A_TURN = ("action", "submitted", "started", "finished", "ended", "message")


class BadRecord(Exception):
    """A `service.json` that cannot be understood. One line for a person."""


@dataclass(frozen=True)
class Record:
    """One job, one training run, or one sample of a run.

    Attributes:
        id: the name of its folder.
        cpus, gpus: that it needs at least. It starts only while the running jobs need no more than the rest.
        wanted: what its owner wants of it. upload: it stays out of the queue until its videos have been sent.
        attempt: how often it was handed to Ray; the last time under the id `ray_id`. 0: not yet.
        launched: whether the last attempt has been handed to Ray, or is about to be.
        seen: whether Ray has been heard to know it.
        deaths: attempts in a row that died without finishing a source, or a run's without a new checkpoint.
        sources_done: of the dataset, or the saved steps of a run, when the last attempt began.
        ended: how it ended; None while it is queued or running.
        message: why it failed, or what happened last.
        changes, decision, only: of `pipelines.spec.changes.Scoring`, where scores are added; else None.
        retry_failed: whether it was resumed to try all failed videos again.
        action: what it was last put into the queue for.
        history: the `_OF_A_TURN` of each earlier time in the queue, the oldest first.
        workers: of a run, as `clipmill train --workers` takes them.
        reads: the jobs and runs whose folders a run reads; of a sample, its run.
    """

    id: str
    owner: str
    submitted: str
    cpus: float
    wanted: Literal["run", "stop", "delete", "upload"] = "run"
    attempt: int = 0
    launched: bool = False
    seen: bool = False
    deaths: int = 0
    sources_done: int = 0
    started: str | None = None
    finished: str | None = None
    ended: State | None = None
    message: str | None = None
    epoch: str = field(default="")
    """Told apart from a job of the same name that was deleted."""
    changes: list[str] | None = None
    decision: str | None = None
    retry_failed: bool = False
    action: Action = "curate"
    history: list[dict[str, Any]] = field(default_factory=list)
    kind: Kind = "job"
    gpus: float = 0.0
    workers: str | None = None
    reads: list[str] = field(default_factory=list)
    only: str | None = None

    @property
    def ray_id(self) -> str:
        """The last attempt's id in Ray."""
        return f"clipmill-{self.id}-{self.epoch}-{self.attempt}"

    @property
    def has_only_scoring_failed(self) -> bool:
        """Whether the dataset was finished when the scoring began that has failed, such as for lack of a captioner."""
        if self.ended != "failed" or self.changes is None:
            return False
        for turn in reversed(self.history):
            if turn["ended"] == "succeeded" or turn["action"] in ("curate", "add"):
                return bool(turn["ended"] == "succeeded")
        return False

    def but(self, **changes: Any) -> Record:
        """The record with some fields changed."""
        return replace(self, **changes)

    def queued_again(self, action: Action) -> Record:
        """The record of an ended job that goes into the queue again. How it ended is added to its history."""
        history = [*self.history, {name: getattr(self, name) for name in _OF_A_TURN}]
        waiting = replace(self, wanted="run", launched=False, deaths=0, ended=None, finished=None, message=None)
        return replace(waiting, action=action, history=history, submitted=now())


def now() -> str:
    """The time, as records write it."""
    return datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def write_record(storage: Storage, record: Record) -> None:
    """Put a record into the job's dataset directory, atomically. Raises OSError."""
    storage.write(NAME, (json.dumps({"version": 1} | asdict(record), indent=1) + "\n").encode())


def read_record(storage: Storage, name: str) -> Record | None:
    """The record of the dataset `name`; None when it is not the service's job. Raises BadRecord."""
    try:
        record = parse_record(Record, storage.read(NAME), storage.url(NAME), key="version")
    except FileNotFoundError, NotADirectoryError:
        return None
    except (DamagedRecord, NewerFormat) as error:
        raise BadRecord(str(error)) from None
    except OSError as error:
        raise BadRecord(f"{storage.url(NAME)}: {error}") from None
    return record.but(id=name)  # a folder that was moved is called by its new name


def is_job_id(name: str) -> bool:
    """Whether a job may be called so."""
    return re.fullmatch(JOB_ID, name) is not None
