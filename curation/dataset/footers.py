"""The footers of Parquet files, parsed once.

That of a file of `clips/` describes hundreds of columns, and a command opens the same file dozens of times. A footer is
recognized by its bytes, or by its object's hash, so a file that has been replaced never gets its predecessor's.
"""

from collections.abc import Hashable, Sequence
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq
from fsspec.spec import AbstractBufferedFile

from curation.storage.memory_cache import MemoryCache
from curation.storage.store_cache import content_key

_TAIL_BYTES = 8  # the footer's length, and "PAR1"
_LARGEST_BYTES = 512 << 10
_GROWTH = 6  # a footer takes about so many times its stored bytes once it is parsed

FOOTERS = MemoryCache(48 << 20)


class Footer(NamedTuple):
    """What a Parquet file says about itself."""

    metadata: pq.FileMetaData
    schema: pa.Schema


def open_parquet(source: Any) -> tuple[pq.ParquetFile, pa.Schema]:
    """An open file as Parquet, and its schema. Raises what `pyarrow.parquet.ParquetFile` does."""
    key = _key_of(source)
    footer: Footer | None = FOOTERS.get(key)
    file = pq.ParquetFile(source, metadata=footer.metadata if footer else None, pre_buffer=False)
    if footer is None:
        footer = Footer(file.metadata, file.schema_arrow)
        if key is not None:
            FOOTERS.put(key, footer, _GROWTH * file.metadata.serialized_size)
    return file, footer.schema


def read_footer(path: str) -> Footer:
    """The footer of a local file. Raises what `pyarrow.parquet.ParquetFile` does."""
    with pa.OSFile(str(path)) as source:
        footer: Footer | None = FOOTERS.get(_key_of(source))
        if footer is None:
            file, schema = open_parquet(source)
            footer = Footer(file.metadata, schema)
        return footer


def checked_chunks(source: Any, footer: pq.FileMetaData, numbers: Sequence[int]) -> list[list[pq.ColumnChunkMetaData]]:
    """Return the footer's entries of these leaf columns, by row group. Raises ArrowInvalid or OSError if damaged.

    `RowGroupMetaData.column` aborts the process on an entry that contradicts the schema. A reader raises an error for
    the same entry, and with a buffer and batches of no rows it reads nothing from the file.
    """
    key = _key_of(source), "checked"
    checked: frozenset[int] = FOOTERS.get(key) or frozenset()
    if new := sorted(set(numbers) - checked):
        _check_chunks(source, footer, new)
        if key[0] is not None:
            FOOTERS.put(key, checked.union(new), footer.serialized_size)
    return [list(map(footer.row_group(group).column, numbers)) for group in range(footer.num_row_groups)]


def _check_chunks(source: Any, footer: pq.FileMetaData, numbers: list[int]) -> None:
    reader = pq.ParquetReader()
    reader.open(source, metadata=footer, pre_buffer=False, buffer_size=1)
    schema = pq.ParquetSchema(footer)  # `footer.schema` makes a reference cycle, which keeps the footer in memory
    types = [schema.column(number).physical_type for number in numbers]
    for group in range(footer.num_row_groups):
        next(reader.iter_batches(0, [group], numbers, use_threads=False), None)
        if [chunk.physical_type for chunk in map(footer.row_group(group).column, numbers)] != types:
            raise pa.ArrowInvalid("its footer gives a column two types")


def _key_of(source: Any) -> Hashable | None:
    """Return what identifies the file's footer, or None if that is not to be kept."""
    if isinstance(source, AbstractBufferedFile):
        return content_key(source.path, source.details)
    if not isinstance(source, pa.NativeFile) or (size := source.size()) < _TAIL_BYTES:
        return None
    length = int.from_bytes(source.read_at(4, size - _TAIL_BYTES), "little") + _TAIL_BYTES
    if length > min(size, _LARGEST_BYTES):
        return None
    return bytes(source.read_at(length, size - length))
