"""Change some columns of a file of `clips/` without decoding the others, of which the embeddings would take seconds.

Arrow writes a file with the new columns, and nulls in place of the others. The chunks of those are then taken from
the old file as they are, and the footer gets their positions. The result is the file that Arrow would have written.
"""

import io
from collections.abc import Iterable, Mapping
from typing import IO, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset._thrift import Struct, read_struct, struct_bytes
from curation.dataset.column_reader import ColumnReader
from curation.dataset.extra_columns import conformed
from curation.dataset.segment import parquet_bytes

_MAGIC = b"PAR1"
_LENGTH_BYTES = 4
_BLOCK_BYTES = 1 << 20

# Ids of fields in parquet.thrift.
_ROW_GROUPS = 4  # FileMetaData
_CHUNKS, _GROUP_BYTES, _GROUP_COMPRESSED_BYTES = 1, 2, 6  # RowGroup
_CHUNK_OFFSET, _METADATA = 2, 3  # ColumnChunk
_PATH, _BYTES, _COMPRESSED_BYTES, _DATA_PAGE, _DICTIONARY_PAGE = 3, 6, 7, 9, 11  # ColumnMetaData
_INDEX_PAGE, _BLOOM_FILTER, _BLOOM_FILTER_BYTES = 10, 14, 15


class _Chunk(NamedTuple):
    """A column of a row group: its entry in the footer, and the file that has its pages."""

    entry: Struct
    file: IO[bytes]

    @property
    def metadata(self) -> Struct:
        metadata: Struct = self.entry[_METADATA].value
        return metadata

    @property
    def path(self) -> tuple[str, ...]:
        return tuple(name.decode() for name in self.metadata[_PATH].value.values)


def write_with_columns(path: str, schema: pa.Schema, new: Mapping[str, pa.Array], out: IO[bytes]) -> None:
    """Write the rows of a local file with the columns of `schema`. Those in `new` get these values."""
    with pa.OSFile(path) as source:
        stored = pq.ParquetFile(source)
        kept = set(stored.schema_arrow.names).intersection(schema.names).difference(new)
        nulls = conformed(pa.table({"": pa.nulls(stored.metadata.num_rows)}), schema)
        fresh = io.BytesIO(parquet_bytes(_with_columns(nulls, new)))
        reader = ColumnReader(source)
        has_old_names = reader.stored.names != stored.schema_arrow.names
        if has_old_names or not _can_copy(kept, stored, pq.ParquetFile(fresh)):
            out.write(parquet_bytes(_with_columns(reader.read(None, schema), new)))
            return
    with open(path, "rb") as old:
        copied = {chunk.path: chunk for chunk in _chunks(_footer(old), old) if chunk.path[0] in kept}
        footer = _footer(fresh)
        _write(footer, [copied.get(chunk.path, chunk) for chunk in _chunks(footer, fresh)], out)


def _with_columns(table: pa.Table, new: Mapping[str, pa.Array]) -> pa.Table:
    return pa.table([new[name] if name in new else table[name] for name in table.column_names], table.schema)


def _can_copy(columns: set[str], stored: pq.ParquetFile, fresh: pq.ParquetFile) -> bool:
    """Whether both files store these columns in the same way. One of another writer, or of older types, may not."""
    if not stored.metadata.num_rows or stored.num_row_groups != 1 or fresh.num_row_groups != 1:
        return False
    before, after = stored.schema_arrow, fresh.schema_arrow
    if any(before.field(name).type != after.field(name).type for name in columns):
        return False
    leaves = {leaf.path: leaf for leaf in stored.schema}
    wanted = (leaf for leaf in fresh.schema if leaf.path in columns or leaf.path.partition(".")[0] in columns)
    return all(leaf.path in leaves and leaf.equals(leaves[leaf.path]) for leaf in wanted)


def _footer(file: IO[bytes]) -> Struct:
    file.seek(-_LENGTH_BYTES - len(_MAGIC), io.SEEK_END)
    length = int.from_bytes(file.read(_LENGTH_BYTES), "little")
    file.seek(-_LENGTH_BYTES - length, io.SEEK_CUR)
    return read_struct(io.BytesIO(file.read(length)))


def _row_group(footer: Struct) -> Struct:
    group: Struct = footer[_ROW_GROUPS].value.values[0]
    return group


def _chunks(footer: Struct, file: IO[bytes]) -> Iterable[_Chunk]:
    return (_Chunk(entry, file) for entry in _row_group(footer)[_CHUNKS].value.values)


def _write(footer: Struct, chunks: list[_Chunk], out: IO[bytes]) -> None:
    out.write(_MAGIC)
    group = _row_group(footer)
    group[_CHUNKS].value.values[:] = [_copy(chunk, out) for chunk in chunks]
    group[_GROUP_BYTES].value = sum(chunk.metadata[_BYTES].value for chunk in chunks)
    group[_GROUP_COMPRESSED_BYTES].value = sum(chunk.metadata[_COMPRESSED_BYTES].value for chunk in chunks)
    encoded = struct_bytes(footer)
    out.write(encoded + len(encoded).to_bytes(_LENGTH_BYTES, "little") + _MAGIC)


def _copy(chunk: _Chunk, out: IO[bytes]) -> Struct:
    """Append a chunk's pages, and return its new entry. Indexes lie outside the pages, so it names none."""
    metadata = chunk.metadata
    offsets = [metadata[page] for page in (_DICTIONARY_PAGE, _DATA_PAGE) if page in metadata and metadata[page].value]
    start, size = offsets[0].value, metadata[_COMPRESSED_BYTES].value
    for offset in offsets:
        offset.value += out.tell() - start
    chunk.file.seek(start)
    for done in range(0, size, _BLOCK_BYTES):
        out.write(chunk.file.read(min(_BLOCK_BYTES, size - done)))
    for index in (_INDEX_PAGE, _BLOOM_FILTER, _BLOOM_FILTER_BYTES):
        metadata.pop(index, None)
    chunk.entry[_CHUNK_OFFSET].value = 0  # the format no longer uses it
    return {number: chunk.entry[number] for number in (_CHUNK_OFFSET, _METADATA)}
