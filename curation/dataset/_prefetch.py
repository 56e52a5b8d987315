"""Fetch several byte ranges of an open object at once.

Arrow reads the columns of a Parquet file one after the other. On an object store, each would wait for its own request.
"""

from bisect import bisect_right
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from fsspec.caching import BaseCache
from fsspec.spec import AbstractBufferedFile

from curation.dataset._byte_ranges import ByteRange, nearby_runs
from curation.dataset.storage import REQUESTS_AT_ONCE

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
