"""Group byte ranges, so that one request fetches several of them."""

from collections.abc import Iterable
from typing import NamedTuple


class ByteRange(NamedTuple):
    """Some bytes of a file. `number` lets the caller find the range again after grouping."""

    path: str
    start: int
    end: int
    number: int = 0


def nearby_runs(ranges: Iterable[ByteRange], gap_bytes: int) -> list[list[ByteRange]]:
    """Sort the ranges, and group those that lie less than `gap_bytes` apart in one file."""
    runs: list[list[ByteRange]] = []
    for each in sorted(ranges):
        if runs and runs[-1][-1].path == each.path and each.start - runs[-1][-1].end < gap_bytes:
            runs[-1].append(each)
        else:
            runs.append([each])
    return runs
