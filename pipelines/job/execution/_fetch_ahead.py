"""Which waiting video a reader fetches from an object store while it decodes another.

The video stays in the queue, so it waits for no reader that is slow or lost: another one takes it once nothing else is
left, and fetches it again.
"""

from collections.abc import Collection, Iterable
from typing import Protocol

import pyarrow as pa

from curation.fetch.member import member_of
from curation.fetch.store_urls import StoreUrl
from pipelines.job.execution._queue import Block


class Reader(Protocol):
    """A worker of the first stage. `upcoming`: the block whose video it fetches."""

    upcoming: Block | None


def object_of(table: pa.Table) -> str | None:
    """Return the address of the object that this input of a reader needs, if it is one."""
    if "address" not in table.column_names or "steps" in table.column_names:
        return None
    address: str = table["address"][0].as_py()
    return address if StoreUrl.parse(address) is not None and member_of(address) is None else None


def next_for(reader: Reader, readers: Iterable[Reader], waiting: Collection[Block]) -> Block:
    """Return the block that an idle reader takes, and set its `upcoming`."""
    promised = {each.upcoming for each in readers}
    free = [block for block in waiting if block not in promised]
    taken = reader.upcoming
    if taken is None or taken not in waiting:
        taken = next(iter(free or waiting))
    # The last one, so that the first, which are the largest, start side by side.
    reader.upcoming = next((block for block in reversed(free) if block.address and block is not taken), None)
    return taken


def input_for(reader: Reader, block: Block) -> pa.Table:
    """Return what the reader is sent for this block."""
    if reader.upcoming is None:
        return block.value
    return block.value.append_column("upcoming", pa.array([reader.upcoming.address]))
