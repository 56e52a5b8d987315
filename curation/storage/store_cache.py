"""What a process remembers of an object store, where every request takes tens of milliseconds.

    with as_listed():    # a page, or the plan of an export: each folder is listed once
        ...

Listings are kept only in such a block, and never across the taking of a lock. Small files are kept with the hash and
time that the store gave them, so a file that has been replaced is never taken for its predecessor.
"""

import time
from collections.abc import Hashable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from curation.storage.memory_cache import MemoryCache

SMALL_BYTES = 16 << 20
"""A file up to this size is fetched whole, and kept."""
_KEPT_BYTES = 64 << 20
_SHARED_S = 3.0

Entry = Mapping[str, Any]
"""What fsspec says about a file or a folder."""
Listings = dict[str, dict[str, Entry]]
"""By the URL of a folder, its entries by name."""


@dataclass
class _Block:
    listings: Listings | None
    """None once the block has ended: a task that it has started may outlive it, with a copy of its context."""


_block: ContextVar[_Block | None] = ContextVar("block", default=None)
_files = MemoryCache(_KEPT_BYTES)
_latest: tuple[float, Listings] = (0.0, {})
"""When listings were last forgotten, and those that were made since."""


@contextmanager
def as_listed(*, shared: bool = False) -> Iterator[None]:
    """In this block, a folder is what it was when it was first listed, but for the block's own changes.

    `shared`: the listings may be those of other blocks of these few seconds, as for the parts of one page.
    """
    if listings() is not None:
        yield
        return
    if not shared or time.monotonic() - _latest[0] > _SHARED_S:
        forget_listings()
    block = _Block(_latest[1])
    token = _block.set(block)
    try:
        yield
    finally:
        block.listings = None
        _block.reset(token)


@contextmanager
def afresh() -> Iterator[None]:
    """In this block the store is asked each time. A surrounding `as_listed` then starts anew."""
    token = _block.set(None)
    try:
        yield
    finally:
        _block.reset(token)
        forget_listings()


def listings() -> Listings | None:
    """Return those of the current `as_listed` block; None outside of one."""
    block = _block.get()
    return block.listings if block else None


def forget_listings() -> None:
    global _latest
    _latest = (time.monotonic(), {})
    catch_up()


def catch_up() -> None:
    """Let the current block see what other threads of this process have changed."""
    if (block := _block.get()) and block.listings is not None:
        block.listings = _latest[1]


def version_of(url: str, entry: Entry) -> Hashable | None:
    """Return the key under which this content of a file is kept; None if it is too large or has no hash."""
    return content_key(url, entry) if entry["size"] <= SMALL_BYTES else None


def content_key(url: str, entry: Entry) -> Hashable | None:
    """Return what tells this content of a file from any other, or None if the store gives no hash."""
    tag = entry.get("ETag") or entry.get("etag")
    made = entry.get("LastModified") or entry.get("last_modified") or entry.get("updated")
    if not tag:
        return None
    return url, tag, int(made.timestamp()) if isinstance(made, datetime) else made  # only listings have milliseconds


def kept(version: Hashable) -> bytes | None:
    data: bytes | None = _files.get(version)
    return data


def keep(version: Hashable, data: bytes) -> None:
    _files.put(version, data, len(data))
