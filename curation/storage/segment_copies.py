"""Local copies of the segments that a job uploads to an object store, so that its compaction need not fetch them.

Only a job whose workers all run on its own machine keeps them: another node could replace a segment unnoticed.
"""

import hashlib
import os
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from curation.environment import SEGMENT_COPIES
from curation.scratch import ScratchFolder
from curation.storage.store_cache import SMALL_BYTES

_SEGMENT = re.compile(r"/part-[0-9a-f]{32}-\d+\.(tar|parquet)\Z")
_bytes_left = 512 << 20  # for each worker, which is about what a download takes


@contextmanager
def keeping_copies() -> Iterator[None]:
    """Keep copies while the block runs."""
    with ScratchFolder() as folder:
        is_first = os.environ.setdefault(SEGMENT_COPIES, folder) == folder  # jobs in other threads share it
        try:
            yield
        finally:
            if is_first:
                del os.environ[SEGMENT_COPIES]


def keep_copy(url: str, data: bytes) -> None:
    """Replace the copy of a file that has been uploaded, if it is a segment's."""
    global _bytes_left
    if (path := _path(url)) is None:
        return
    with suppress(OSError):  # it is fetched then
        path.unlink(missing_ok=True)
        if len(data) <= min(SMALL_BYTES, _bytes_left):
            _bytes_left -= len(data)
            unfinished = path.with_suffix(f".{threading.get_native_id()}")
            unfinished.write_bytes(data)
            unfinished.replace(path)


def read_copy(url: str) -> bytes | None:
    with suppress(OSError):
        return path.read_bytes() if (path := _path(url)) else None
    return None


def _path(url: str) -> Path | None:
    if SEGMENT_COPIES not in os.environ or not _SEGMENT.search(url):
        return None
    return Path(os.environ[SEGMENT_COPIES], hashlib.sha256(url.encode()).hexdigest())
