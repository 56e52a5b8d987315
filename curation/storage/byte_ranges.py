"""Group byte ranges, so that one request fetches several of them."""

from bisect import bisect_right
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from fsspec.caching import BaseCache
from fsspec.spec import AbstractBufferedFile

from curation.storage.storage import REQUESTS_AT_ONCE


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


# ----------------------------------------------------------------------------------------------------------------------
# Fetch several byte ranges of an open object at once.
#
# Arrow reads the columns of a Parquet file one after the other. On an object store, each would wait for its own
# request.

_GAP_BYTES = 64 << 10  # so many unwanted bytes between two ranges cost less than another request


def can_prefetch(file: Any) -> bool:
    """Return whether this is a file of a store that takes several requests at once."""
    return isinstance(file, AbstractBufferedFile) and bool(file.fs.async_impl)


def prefetch(file: AbstractBufferedFile, ranges: Iterable[range]) -> None:
    """Hold these bytes of the file in memory, in place of any earlier ones. Other reads fetch only what they ask."""
    wanted = [ByteRange(file.path, each.start, each.stop) for each in ranges]
    file.cache = _Prefetched(file.cache, nearby_runs(wanted, _GAP_BYTES))


class _Prefetched(BaseCache):
    """It uses the file's own fetcher, which on S3 fails if the object has been replaced since it was opened."""

    def __init__(self, earlier: BaseCache, runs: list[list[ByteRange]]) -> None:
        super().__init__(earlier.blocksize, earlier.fetcher, earlier.size)
        self._starts = [run[0].start for run in runs]
        self._stops = [run[-1].end for run in runs]
        with ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
            self._data: list[bytes] = list(pool.map(self.fetcher, self._starts, self._stops))

    def _fetch(self, start: int, stop: int) -> bytes:
        number = bisect_right(self._starts, start) - 1
        if number < 0 or stop > self._stops[number]:
            return bytes(super()._fetch(start, stop))
        offset = self._starts[number]
        return self._data[number][start - offset : stop - offset]
