"""Work on columns that may not fit into one Arrow array."""

from collections.abc import Iterator

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

ODD = np.uint64(0x9E3779B97F4A7C15)  # 2^64 over the golden ratio: spreads the bits of what it multiplies
_BYTES_AT_ONCE = 1 << 28  # on average: an eighth of what an Arrow array holds, as rows differ in size


def by_piece(ascending: np.ndarray, starts: np.ndarray) -> Iterator[tuple[int, np.ndarray]]:
    """The number of each piece that has some of these rows, and their places in it."""
    edges = np.searchsorted(ascending, starts)
    for number in np.flatnonzero(np.diff(edges)).tolist():
        yield number, ascending[edges[number] : edges[number + 1]] - starts[number]


def reordered(table: pa.Table, order: np.ndarray) -> pa.Table:
    """`table.take(order)`, which would join all chunks of a column and so fail above 2 GB of text."""
    if table.nbytes < _BYTES_AT_ONCE:
        return table.take(order)
    batches = table.to_batches()
    starts = np.cumsum([0, *map(len, batches)])
    blocks = []
    for block in np.array_split(order, 1 + table.nbytes // _BYTES_AT_ONCE):
        ascending = np.sort(block)
        found = [batches[number].take(rows) for number, rows in by_piece(ascending, starts)]
        blocks.append(pa.Table.from_batches(found, table.schema).take(np.searchsorted(ascending, block)))
    return pa.concat_tables(blocks)


def id_numbers(clip_ids: pa.ChunkedArray) -> np.ndarray:
    """Half of each id as a number: uint64."""
    if not len(clip_ids):
        return np.empty(0, np.uint64)
    halves = pc.binary_slice(pc.ascii_rpad(clip_ids, 16).cast(pa.binary()), 0, 16)
    halves = halves.cast(pa.binary(16)).combine_chunks()  # of a fixed size, an array has no limit of 2 GiB
    words = np.frombuffer(halves.buffers()[1], np.uint64, 2 * (halves.offset + len(halves))).reshape(-1, 2)
    return np.asarray(words[halves.offset :, 0] ^ words[halves.offset :, 1] * ODD)
