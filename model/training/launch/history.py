"""What became of each attempt of a run: `OUTPUT/attempts.json`. It decides when restarts end, under every launcher.

An *attempt* is one life of the ranks, and a *launch* is all the attempts of one command or Slurm job. The first rank
keeps the file. A rank that fails leaves its cause in `OUTPUT/fault.json`. A killed one cannot, so an attempt is closed
by whoever comes next: the next attempt's first rank, or Ray's driver.
"""

import json
import logging
import secrets
import time
from collections import Counter
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Any, Literal, NamedTuple

from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from model.data.faults import retry
from model.training.launch.failures import CompilerFailed, KeepsFailing
from model.training.output_lock import Replaced, confirm_current
from model.training.step.layout import Footprint

log = logging.getLogger("clipmill.train")
ATTEMPTS, FAULT = "attempts.json", "fault.json"
_FORMAT = 1
_UNKNOWN = "it was killed, or its machine went down"
FAULTS_OF_A_BAD_HOST = 3
_FAULT_COUNTS_S = 24 * 3600.0
_PAUSES_S = (0.0, 10.0, 60.0, 300.0)  # before the first restart without progress, the second, and so on


class Position(NamedTuple):
    """A point of a run. Stages count from 1."""

    stage: int = 0
    step: int = 0
    stage_name: str = ""

    def __str__(self) -> str:
        return f"after step {self.step} of {self.stage_name}" if self.stage else "while starting"


@dataclass
class Fault:
    """Why an attempt failed. `host` is the one to blame, if that is known."""

    attempt: str
    cause: str
    host: str | None = None
    reached: Position = field(default_factory=Position)
    time: float = field(default_factory=time.time)
    is_memory: bool = False


@dataclass
class Record:
    """One attempt. Times are seconds since 1970, and `ended` is when it was last heard of."""

    id: str
    launch: str
    ranks: int
    began: float = field(default_factory=time.time)
    ended: float = field(default_factory=time.time)
    reached: Position = field(default_factory=Position)
    saved: Position = field(default_factory=Position)
    outcome: Literal["running", "done", "stopped", "failed"] = "running"
    cause: str = ""
    host: str | None = None
    is_memory: bool = False  # a rank ran out of it


@dataclass
class _Stored:
    attempts: list[Record]
    kept_s: dict[str, float]
    layouts: dict[str, Footprint] = field(default_factory=dict)  # not in `Record`, where 0.9 allows no other key


class History:
    """The attempts of a run, as they were when it was read.

    Attributes:
        kept_s: by stage, the time of the steps that the run has kept.
        layouts: by the id of an attempt, the layout of the stage that it has reached.
    """

    def __init__(self, output: str) -> None:
        """Read the file. One that is damaged is no reason to refuse a run, which then starts another.

        Raises:
            OSError: the store does not answer, or a newer version has written the file.
        """
        self._storage = Storage(output)
        self.records: list[Record] = []
        self.kept_s: dict[str, float] = {}
        self.layouts: dict[str, Footprint] = {}
        try:
            stored = retry(lambda: _read(_Stored, self._storage, ATTEMPTS), f"reading {self._storage.url(ATTEMPTS)}")
            self.records, self.kept_s, self.layouts = stored.attempts, stored.kept_s, stored.layouts
        except FileNotFoundError:
            pass  # a new run
        except DamagedRecord as error:
            log.warning("%s; earlier attempts are forgotten", error)

    def write(self) -> None:
        """Store it. A full disk does not end a run through its records. Raises Replaced."""
        stored = {"format": _FORMAT} | asdict(_Stored(self.records, self.kept_s, self.layouts))
        try:
            confirm_current()
            self._storage.write(ATTEMPTS, json.dumps(stored, indent=1).encode())
        except OSError as error:
            log.warning("%s could not be written: %s", self._storage.url(ATTEMPTS), error)

    def close_last(self, seen: Fault | None = None) -> Record | None:
        """Record the last attempt as failed, unless it has an outcome. Returns it in that case.

        Args:
            seen: what a launcher knows. A rank's own word counts for more.
        """
        if not self.records or self.records[-1].outcome != "running":
            return None
        record = self.records[-1]
        unknown = Fault(record.id, _UNKNOWN, time=record.ended)
        fault = _fault_of(self._storage, record.id) or seen or unknown
        record.outcome, record.cause, record.host = "failed", fault.cause, fault.host
        record.is_memory = fault.is_memory
        record.reached, record.ended = max(record.reached, fault.reached), max(record.ended, fault.time)
        self.write()
        with suppress(OSError):
            self._storage.remove(FAULT)
        return record

    def close_failed(self, launch: str, ranks: int, seen: Fault) -> Record:
        """Record a failure that a launcher has seen. The ranks may have failed before they recorded their attempt."""
        if not self.records or (self.records[-1].launch, self.records[-1].outcome) != (launch, "running"):
            self.close_last()
            self.records.append(Record(secrets.token_hex(8), launch, ranks))
        self.close_last(seen)
        return self.records[-1]

    def announce_restart(self, failed: Record, retries: int) -> float:
        """Log why the run starts again, and return how many seconds to pause before that.

        Raises:
            KeepsFailing: it has failed more than `retries` times without making progress.
        """
        failures = self.failures_without_progress(failed.launch)
        if failures > retries:
            times = f"{failures} times without making progress, the last time " if failures > 1 else ""
            raise KeepsFailing(
                f"the run failed {times}{failed.reached}: {failed.cause}. The same command resumes it; "
                f"{self._storage.url(ATTEMPTS)} lists every attempt"
            )
        pause_s = _PAUSES_S[min(failures, len(_PAUSES_S)) - 1]
        when = f" in {pause_s:.0f} s" if pause_s else ""
        log.warning("interrupted %s: %s; restart %d of %d%s", failed.reached, failed.cause, failures, retries, when)
        if failed.host and (faults := self.faults_by_host()[failed.host]) >= FAULTS_OF_A_BAD_HOST:
            log.warning("%s has caused %d failures within a day; check it, or leave it out", failed.host, faults)
        return pause_s

    def failures_without_progress(self, launch: str) -> int:
        """Count the launch's failures since one of its attempts last trained or saved beyond all before it."""
        failures, reached, saved = 0, Position(), Position()
        for record in self.records:
            if record.launch != launch:
                continue
            if record.reached > reached or record.saved > saved:
                failures = 0
            reached, saved = max(reached, record.reached), max(saved, record.saved)
            failures += record.outcome == "failed"
        return failures

    def failed_layout(self, stage: int) -> Footprint | None:
        """Return the layout with which the newest launch last ran out of memory in the steps of a stage."""
        failed = self._out_of_memory(stage)
        return self.layouts.get(failed[-1].id) if failed else None

    def _out_of_memory(self, stage: int) -> list[Record]:
        here = (self.records[-1].launch, stage)
        return [each for each in self.records if each.is_memory and (each.launch, each.reached.stage) == here]

    def has_compiler_failed(self, stage: str) -> bool:
        """Return whether the compiler has ended an attempt of the newest launch in this stage."""
        launch = self.records[-1].launch
        return any(CompilerFailed.opening(stage) in each.cause for each in self.records if each.launch == launch)

    def faults_by_host(self) -> Counter[str]:
        """Count the failures of the last day that each host was blamed for."""
        since = time.time() - _FAULT_COUNTS_S
        return Counter(each.host for each in self.records if each.host and each.ended >= since)

    def interruptions(self) -> list[Record]:
        """Return the attempts that stopped or failed, oldest first."""
        return [each for each in self.records if each.outcome in ("stopped", "failed")]

    def interruptions_of(self, stage: int) -> list[dict[str, Any]]:
        """Return those of the newest stage, as its metrics give them. One at a start counts for the stage after it."""
        found: list[dict[str, Any]] = []
        for record in self.interruptions():
            if record.reached.stage in (0, stage):
                found.append({"step": record.reached.step, "time": round(record.ended, 3), "cause": record.cause})
            else:
                found.clear()
        return found

    def elapsed_s(self) -> float:
        """Return the run's time with its restarts, but without the pauses between launches, which are a person's."""
        began: dict[str, float] = {}
        ended: dict[str, float] = {}
        for record in self.records:
            began.setdefault(record.launch, record.began)
            ended[record.launch] = record.ended
        return sum(ended[launch] - began[launch] for launch in began)

    def kept_fraction(self) -> float:
        """Return the fraction of the run's time that went into steps that were kept."""
        return min(1.0, sum(self.kept_s.values()) / max(self.elapsed_s(), 1e-9))


def leave_fault(output: str, fault: Fault) -> None:
    """Store the cause of a failure, unless another rank was earlier, or the attempt has been replaced."""
    storage = Storage(output)
    with suppress(OSError, Replaced):
        confirm_current()
        if _fault_of(storage, fault.attempt) is None:
            storage.write(FAULT, json.dumps(asdict(fault)).encode())


def _fault_of(storage: Storage, attempt: str) -> Fault | None:
    with suppress(OSError, DamagedRecord):
        fault = _read(Fault, storage, FAULT)
        if fault.attempt == attempt:
            return fault
    return None


def _read[Kind](kind: type[Kind], storage: Storage, name: str) -> Kind:
    storage.fs.invalidate_cache()  # other processes write it
    return parse_record(kind, storage.read(name), storage.url(name), newest=_FORMAT)
