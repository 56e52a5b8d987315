"""Write a file of `clips/` or `sources/` from batches of rows, holding one row group at a time."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import IO

import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.column_reader import ColumnReader
from curation.dataset.segment import parquet_options

BATCH_ROWS = 2048
"""So many whole rows are handled at once: 10 MB of usual clips, and 128 MB more for a column of the longest texts."""
_GROUP_ROWS = 30_720  # a quarter of a file; queries slow down with the number of row groups
_GROUP_BYTES = 192 << 20  # rows that are wider than usual end a row group earlier


def write_batches(out: IO[bytes], batches: Iterable[pa.Table]) -> None:
    """Write at least one batch as Parquet. The same rows give the same bytes, however they are divided."""
    chunks = _even_chunks(batches)
    first = next(chunks)
    with pq.ParquetWriter(out, first.schema, **parquet_options(first)) as writer:
        group, size = list[pa.Table](), 0
        for chunk in chain([first], chunks):
            group.append(chunk)
            size += chunk.nbytes
            if len(group) * BATCH_ROWS >= _GROUP_ROWS or size >= _GROUP_BYTES:
                writer.write_table(pa.concat_tables(group))
                group, size = [], 0
        if group:
            writer.write_table(pa.concat_tables(group))


def with_columns(path: str, schema: pa.Schema, new: Mapping[str, pa.Array]) -> Iterator[pa.Table]:
    """Yield those rows in batches."""
    yield schema.empty_table()
    start = 0
    with pa.OSFile(path) as source:
        for stored in ColumnReader(source).batches((), schema, BATCH_ROWS):
            replaced = {name: values.slice(start, len(stored)) for name, values in new.items()}
            yield pa.table([replaced.get(name, stored[name]) for name in schema.names], schema)
            start += len(stored)


def _even_chunks(batches: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Yield the rows `BATCH_ROWS` at a time, and one empty table if there are none."""
    held, is_first = list[pa.Table](), True
    for batch in batches:
        rows = pa.concat_tables([*held, batch])
        while len(rows) >= BATCH_ROWS:
            yield rows.slice(0, BATCH_ROWS).combine_chunks()
            rows, is_first = rows.slice(BATCH_ROWS), False
        held = [rows]
    if is_first or len(held[0]):
        yield held[0].combine_chunks()
