"""Columns of a Parquet file of `clips/` or `sources/`, as today's schema has them, whichever release wrote the file."""

import os
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import lru_cache
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.arrow_memory import arrow_file
from curation.dataset.extra_columns import conformed, merged_schema, with_free_names
from curation.dataset.schema import VERSION
from curation.dataset.storage import Storage

_TRAILER_BYTES = 8  # the footer's length, and the format's name
_FOOTERS_KEPT = 16
_THREADED_ABOVE = 1000  # rows; for fewer, handing a hundred columns to threads doubles the time


class SchemaError(ValueError):
    """Rows that are not this version's. The message says which version they are and the way out."""


def check_version(metadata: dict[bytes, bytes] | None, where: str) -> None:
    """Raises SchemaError unless the Parquet metadata is of this schema version."""
    found = (metadata or {}).get(b"clipmill_schema")
    if found is None:
        raise SchemaError(f"{where} is not a table of a Clipmill dataset (no clipmill_schema in its metadata)")
    if int(found) > VERSION:
        raise SchemaError(
            f"{where} has schema version {int(found)}; this clipmill reads up to {VERSION}: install a newer one"
        )
    if int(found) < VERSION:
        raise SchemaError(
            f"{where} has the older schema version {int(found)} (this clipmill writes {VERSION}): run "
            "`clipmill curate` on the same job into a new folder, or read it with the clipmill that wrote it"
        )


@contextmanager
def open_columns(storage: Storage, name: str, *, download: bool = False) -> Iterator["ColumnReader"]:
    """A file of a dataset. Only the columns that are read are fetched: the embeddings are most of the bytes.

    With `download` it is fetched in one request, which is faster for a small file or for most of its columns.
    Raises SchemaError, also in the block, if the file is damaged.
    """
    if download:
        source = arrow_file(storage.read(name))
    elif storage.is_local:
        source = pa.OSFile(storage.path(name))
    else:
        source = storage.fs.open(storage.path(name), "rb", cache_type="none")
    with source:
        try:
            yield ColumnReader(source, threads=download)
        except pa.ArrowInvalid as error:
            raise SchemaError(f"{storage.url(name)} cannot be read ({error})") from None


class ColumnReader:
    """An open Parquet file. A column that it lacks is null.

    Attributes:
        stored: the file's schema, with today's names.
    """

    def __init__(self, source: Any, *, threads: bool = False) -> None:
        self._source, self._footer = source, _parsed(_footer_bytes(source))
        self._threads = threads and self._footer.metadata.num_rows > _THREADED_ABOVE
        self.stored, self._written_name = self._footer.schema, self._footer.written_names

    @property
    def has_renamed_column(self) -> bool:
        """Whether a column is stored under another name than it has today."""
        return any(name != written for name, written in self._written_name.items())

    def read(
        self, columns: Sequence[str] | None = None, schema: pa.Schema | None = None, encoded: Collection[str] = ()
    ) -> pa.Table:
        """These columns of the schema, by default all.

        Args:
            schema: by default `CLIPS` and the file's own extra columns.
            encoded: text columns with few values, which may be given as dictionaries. That is several times as fast.
        """
        wanted = _selected(schema or merged_schema([self.stored]), columns)
        there = self._with_values(wanted)
        texts = [name for name in there if name in encoded and self.stored.field(name).type == pa.string()]
        table = _renamed(self._opened(texts).read(self._written(there), use_threads=self._threads), there)
        for name in texts:
            wanted = wanted.set(wanted.get_field_index(name), wanted.field(name).with_type(table[name].type))
        return conformed(table, wanted)

    def batches(self, columns: Sequence[str], schema: pa.Schema, rows: int) -> Iterator[pa.Table]:
        """The same, so many rows at a time."""
        wanted = _selected(schema, columns)
        there = self._with_values(wanted)
        for batch in self._opened().iter_batches(rows, columns=self._written(there), use_threads=False):
            yield conformed(_renamed(pa.Table.from_batches([batch]), there), wanted)

    def _opened(self, dictionaries: Sequence[str] = ()) -> pq.ParquetFile:
        metadata, encoded = self._footer.metadata, self._written(dictionaries)
        return pq.ParquetFile(self._source, metadata=metadata, read_dictionary=encoded, pre_buffer=False)

    def _written(self, names: Sequence[str]) -> list[str]:
        return [self._written_name[name] for name in names]

    def _with_values(self, wanted: pa.Schema) -> list[str]:
        return [each.name for each in wanted if each.name in self._written_name and not self._is_null(each)]

    def _is_null(self, field: pa.Field) -> bool:
        """Whether the footer says that a flat column has no value. Most of a dataset's columns are such."""
        if pa.types.is_nested(field.type):  # the statistics of a list count its elements
            return False
        if self.stored.field(field.name).type != field.type:  # `conformed` must see that
            return False
        number, footer = self._footer.numbers[self._written_name[field.name]], self._footer.metadata
        groups = map(footer.row_group, range(footer.num_row_groups))
        counted = ((group.column(number).statistics, group.num_rows) for group in groups)
        return all(statistics is not None and statistics.null_count == rows for statistics, rows in counted)


class _Footer(NamedTuple):
    """`written_names` are by today's names, and the `numbers` of the Parquet columns by their written names."""

    metadata: pq.FileMetaData
    schema: pa.Schema
    written_names: dict[str, str]
    numbers: dict[str, int]


def _footer_bytes(source: Any) -> bytes:
    """Return the end of a Parquet file from where its footer begins. Of a damaged file it is any bytes."""
    source.seek(0, os.SEEK_END)
    size = source.tell()
    source.seek(max(0, size - _TRAILER_BYTES))
    length = int.from_bytes(source.read(_TRAILER_BYTES)[:4], "little") + _TRAILER_BYTES
    source.seek(size - length if length <= size else size)
    return bytes(source.read())


@lru_cache(maxsize=_FOOTERS_KEPT)
def _parsed(footer: bytes) -> _Footer:
    """A footer with hundreds of columns takes longer to parse than a small file's rows, and is needed many times."""
    file = pq.ParquetFile(pa.BufferReader(footer))
    written = file.schema_arrow
    schema = with_free_names(written)
    numbers = {".".join(path): number for number, path in enumerate(file.reader.column_paths)}
    return _Footer(file.metadata, schema, dict(zip(schema.names, written.names, strict=True)), numbers)


def _selected(schema: pa.Schema, columns: Sequence[str] | None) -> pa.Schema:
    return pa.schema(map(schema.field, dict.fromkeys(columns)), schema.metadata) if columns else schema


def _renamed(table: pa.Table, names: list[str]) -> pa.Table:
    """A table without columns would lose its number of rows."""
    return table if table.column_names == names else table.rename_columns(names)
