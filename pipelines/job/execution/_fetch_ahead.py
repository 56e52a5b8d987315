"""The driver of local processes fetches the next small videos from an object store, while they decode others.

For a small video, the wait for its request is a large part of the work. A large one is left to its worker.
"""

from collections import deque
from collections.abc import Generator, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress

import pyarrow as pa

from curation.fetch.input_policy import check_allowed
from curation.fetch.member import member_of
from curation.fetch.store_urls import StoreUrl
from curation.storage.storage import Storage

_AHEAD = 4
_LARGEST_BYTES = 16 << 20
_PATIENCE_S = 2.0  # the driver answers no worker while it waits

Item = tuple[str, pa.Table]


def with_small_videos(items: Iterable[Item]) -> Generator[Item, None, None]:
    """Yield the items in order. The block of a video that has been fetched has its bytes in the column `content`."""
    pool = ThreadPoolExecutor(_AHEAD)
    waiting: deque[tuple[Item, Future[bytes] | None]] = deque()
    try:
        for name, block in items:
            address = _small_object(block)
            waiting.append(((name, block), pool.submit(_fetch, address) if address else None))
            while waiting and (len(waiting) > _AHEAD or waiting[0][1] is None):
                yield _with_content(*waiting.popleft())
        while waiting:
            yield _with_content(*waiting.popleft())
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def _small_object(block: pa.Table) -> str | None:
    if "address" not in block.column_names:
        return None
    address, size = block["address"][0].as_py(), block["size"][0].as_py()
    is_object = StoreUrl.parse(address) is not None and member_of(address) is None
    return address if is_object and size is not None and size <= _LARGEST_BYTES else None


def _fetch(address: str) -> bytes:
    check_allowed(address)
    return Storage(address).read("")


def _with_content(item: Item, content: Future[bytes] | None) -> Item:
    name, block = item
    if content is not None:
        with suppress(Exception):  # its worker fetches it then, and reports what is wrong
            block = block.append_column("content", pa.array([content.result(_PATIENCE_S)], pa.large_binary()))
    return name, block
