"""What a dataset has cost: CPU time that belongs to no video, and bytes."""

import json
import os
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from curation.dataset import versions
from curation.storage.storage import Storage
from curation.storage.store_cache import as_listed
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.words.formatting import size

# ----------------------------------------------------------------------------------------------------------------------
# The CPU time of a dataset's jobs that belongs to no video, and so is not in the table of sources.

NAME = "cache/cpu-time.json"


class CpuTime(NamedTuple):
    """The seconds of writing shards, and of the rest: the driver, loading models, storing, and the closing steps."""

    shards_s: float = 0.0
    other_s: float = 0.0

    def by_step(self) -> dict[str, float]:
        """Return the seconds that were measured, by their names for a person."""
        steps = {"shards": self.shards_s, "the rest": self.other_s}
        return {name: seconds for name, seconds in steps.items() if seconds}


def read_cpu_time(storage: Storage) -> CpuTime:
    """Return the sums over the runs that curated videos and finished."""
    try:
        return _read(storage)
    except OSError:
        return CpuTime()


def add_cpu_time(storage: Storage, spent: CpuTime) -> None:
    """Add a run. The sums are only shown, so a full disk is left for the job to report."""
    with suppress(OSError):
        before = _read(storage)
        total = CpuTime(before.shards_s + spent.shards_s, before.other_s + spent.other_s)
        storage.write(NAME, json.dumps(total._asdict()).encode())


def with_all_cpu_time(statistics: dict[str, Any], storage: Storage) -> dict[str, Any]:
    """Return a decision's statistics with these steps after the stages of their `cost`."""
    cost = list(statistics["cost"])
    stages_s = sum(row["cpu_s"] for row in cost)
    an_hour_s = sum(row["cpu_s_per_video_hour"] or 0 for row in cost)
    if stages_s:
        for step, seconds in read_cpu_time(storage).by_step().items():
            cost.append({"stage": step, "cpu_s": seconds, "cpu_s_per_video_hour": seconds * an_hour_s / stages_s})
    return statistics | {"cost": cost}


def _read(storage: Storage) -> CpuTime:
    try:
        return parse_record(CpuTime, storage.read(NAME), storage.url(NAME))
    except FileNotFoundError, DamagedRecord:
        return CpuTime()


# ----------------------------------------------------------------------------------------------------------------------
# The bytes that a dataset takes, by what they are for.

_TABLES = ("clips", "sources", "decisions", "edits", "sets")


class DiskUse(NamedTuple):
    """Bytes of `media/`, of all exports with their held versions, and of the tables and decisions."""

    stored_clips: float = 0
    shards: float = 0
    tables: float = 0

    def __str__(self) -> str:
        return ", ".join(f"{text} {name}" for name, text in self.facts())

    def facts(self) -> list[tuple[str, str]]:
        """Return the name and the size of each part, in words."""
        return [(name.replace("_", " "), size(round(value))) for name, value in self._asdict().items()]

    def times(self, factor: float) -> DiskUse:
        return DiskUse._make(factor * part for part in self)


def disk_use(storage: Storage) -> DiskUse:
    """Measure a dataset. The clips that a merged dataset leaves in its parts do not count. Raises OSError."""
    return DiskUse(
        bytes_in(storage, ["media"]), bytes_in(storage, ["shards", versions.FOLDER]), bytes_in(storage, _TABLES)
    )


def bytes_in(storage: Storage, folders: Iterable[str]) -> int:
    """Return the size of all files below these folders. Hard links to one file count once."""
    total, linked, waiting = 0, set[int](), list(folders)
    with as_listed():
        while waiting:
            folder = waiting.pop()
            waiting += [f"{folder}/{name}" for name in storage.folders(folder)]
            for name, (its_size, *_) in storage.stamps(folder).items():
                if not (storage.is_local and _is_another_link(storage.path(f"{folder}/{name}"), linked)):
                    total += its_size
    return total


def _is_another_link(path: str, seen: set[int]) -> bool:
    with suppress(FileNotFoundError):  # a job may be running
        status = os.stat(path)
        if status.st_ino in seen:
            return True
        if status.st_nlink > 1:
            seen.add(status.st_ino)
    return False
