"""The CPU time of a dataset's jobs that belongs to no video, and so is not in the table of sources."""

import json
from contextlib import suppress
from typing import Any, NamedTuple

from curation.dataset.storage import Storage
from curation.stored_records import DamagedRecord, parse_record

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
    except (FileNotFoundError, DamagedRecord):
        return CpuTime()
