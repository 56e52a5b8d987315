"""Columns of a Parquet file of `clips/` or `sources/`, as today's schema has them, whichever release wrote the file."""

from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from fsspec.spec import AbstractBufferedFile

from curation.dataset.migrations import with_free_names
from curation.dataset.schema import VERSION, conformed, merged_schema
from curation.storage.arrow_memory import arrow_file
from curation.storage.byte_ranges import can_prefetch, prefetch
from curation.storage.memory_cache import MemoryCache
from curation.storage.storage import Storage
from curation.storage.store_cache import content_key

_THREADED_ABOVE = 1000  # rows; for fewer, handing a hundred columns to threads doubles the time
_EMPTY_DICTIONARY_BYTES = 24  # at most: a page's header, and an empty frame of Zstandard
_TAKEN_ROWS = 4096  # decoded at once, until the last wanted row of a row group
_BUFFER_BYTES, _REQUEST_BYTES = 1 << 20, 8 << 20  # read at once of a column: from a disk, and from an object store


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
def open_columns(storage: Storage, name: str, *, download: bool = False) -> Iterator[ColumnReader]:
    """A file of a dataset. Of a large one, only the columns that are read are fetched: embeddings are most bytes.

    With `download` it is fetched in one request, which is faster for a small file or for most of its columns.
    Raises SchemaError, also in the block, if the file is damaged.
    """
    source = arrow_file(storage.read(name)) if download else storage.open(name)
    with source, naming_damage(storage.url(name)):
        yield ColumnReader(source, threads=download)


@contextmanager
def naming_damage(path: str) -> Iterator[None]:
    """Turn Arrow's errors about the content of a table file into a SchemaError with the file and the way out."""
    try:
        yield
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError, UnicodeDecodeError, OSError) as error:
        if isinstance(error, OSError) and not _is_about_content(error):
            raise
        raise SchemaError(
            f"{path} cannot be read ({str(error).splitlines()[0]}); restore it from a backup, or delete it and run "
            "`clipmill verify` on its dataset"
        ) from None


def _is_about_content(error: OSError) -> bool:
    """Arrow reports a corrupt page as a bare OSError. Those of a disk or a store have a number, a class or a cause."""
    return type(error) is OSError and error.errno is None and error.__cause__ is None


class ColumnReader:
    """An open Parquet file. A column that it lacks is null.

    Attributes:
        stored: the file's schema, with today's names.
        rows: how many it has.
    """

    def __init__(self, source: Any, *, threads: bool = False) -> None:
        self._source = source
        self._file, written = open_parquet(source)
        self._threads = threads and self._file.metadata.num_rows > _THREADED_ABOVE
        self.rows: int = self._file.metadata.num_rows
        self.stored = with_free_names(written)
        self._written_name = dict(zip(self.stored.names, written.names, strict=True))
        if len(self._written_name) < len(written):
            raise pa.ArrowInvalid("its footer names a column twice")

    def read(
        self, columns: Sequence[str] | None = None, schema: pa.Schema | None = None, encoded: Collection[str] = ()
    ) -> pa.Table:
        """These columns of the schema, by default all.

        Args:
            schema: by default `CLIPS` and the file's own extra columns.
            encoded: text columns with few values, which may be given as dictionaries. That is several times as fast.
        """
        wanted = _selected(schema or merged_schema([self.stored]), columns)
        file, there = self._file, self._with_values(wanted)
        texts = [name for name in there if name in encoded and self.stored.field(name).type == pa.string()]
        if texts:
            file = pq.ParquetFile(
                self._source, metadata=file.metadata, read_dictionary=self._written(texts), pre_buffer=False
            )
        self._prefetch(there, range(file.num_row_groups))
        table = _renamed(file.read(self._written(there), use_threads=self._threads), there)
        for name in texts:
            wanted = wanted.set(wanted.get_field_index(name), wanted.field(name).with_type(table[name].type))
        return conformed(table, wanted)

    def batches(
        self, columns: Sequence[str], schema: pa.Schema, rows: int, only: np.ndarray | None = None
    ) -> Iterator[pa.Table]:
        """The same, up to so many rows at a time.

        Args:
            only: for each row of the file, whether it is wanted. Row groups without a wanted row are not read.
        """
        wanted, footer = _selected(schema, columns), self._file.metadata
        there = self._with_values(wanted)
        # Without a buffer, Arrow fetches a column's whole row group, which is a whole file of an earlier release.
        buffer_bytes = _BUFFER_BYTES if isinstance(self._source, pa.NativeFile) else _REQUEST_BYTES
        file = pq.ParquetFile(self._source, metadata=footer, pre_buffer=False, buffer_size=buffer_bytes)
        is_wanted = np.ones(self.rows, bool) if only is None else only
        for group in range(footer.num_row_groups):
            ahead, is_wanted = np.split(is_wanted, [footer.row_group(group).num_rows])
            if ahead.any():
                self._prefetch(there, [group])
            batches = file.iter_batches(rows, [group], self._written(there), use_threads=False)
            while ahead.any():
                table = pa.Table.from_batches([next(batches)])
                chosen, ahead = np.split(ahead, [len(table)])
                if chosen.any():
                    table = conformed(_renamed(table, there), wanted)
                    yield table if chosen.all() else table.filter(chosen)

    def take(self, rows: np.ndarray, columns: Sequence[str], schema: pa.Schema) -> pa.Table:
        """Return these columns of some ascending rows, of which there is at least one."""
        is_wanted = np.zeros(self.rows, bool)
        is_wanted[rows] = True
        return pa.concat_tables(self.batches(columns, schema, _TAKEN_ROWS, is_wanted))

    def check_footer(self) -> None:
        """Raise an error if the footer's entry of any column is damaged."""
        checked_chunks(self._source, self._file.metadata, range(self._file.metadata.num_columns))

    def _prefetch(self, names: Sequence[str], groups: Iterable[int]) -> None:
        """From an object store, fetch these columns of these row groups at once. Wide ones are left to be streamed."""
        if not can_prefetch(self._source):
            return
        wanted = set(self._written(names))
        numbers = [number for number, path in enumerate(self._file.reader.column_paths) if path[0] in wanted]
        chunks, ranges = checked_chunks(self._source, self._file.metadata, numbers), []
        for group in groups:
            for chunk in chunks[group]:
                start = chunk.dictionary_page_offset or chunk.data_page_offset
                if 0 < chunk.total_compressed_size <= _REQUEST_BYTES:
                    ranges.append(range(start, start + chunk.total_compressed_size))
        prefetch(self._source, ranges)

    def _written(self, names: Sequence[str]) -> list[str]:
        return [self._written_name[name] for name in names]

    def _with_values(self, wanted: pa.Schema) -> list[str]:
        """Leave out the flat columns of which the footer says that they have no value. Most of a dataset's are such."""
        there = [each for each in wanted if each.name in self._written_name]
        flat = [each.name for each in there if self._is_flat(each)]
        numbers = [self._file.reader.column_name_idx(name) for name in self._written(flat)]
        null = set(flat)
        for chunks in checked_chunks(self._source, self._file.metadata, numbers):
            null -= {name for name, chunk in zip(flat, chunks, strict=True) if not _is_null(chunk)}
        return [each.name for each in there if each.name not in null]

    def _is_flat(self, field: pa.Field) -> bool:
        """The statistics of a list count its elements, and `conformed` must see a column of another type."""
        return not pa.types.is_nested(field.type) and self.stored.field(field.name).type == field.type


def _is_null(chunk: pq.ColumnChunkMetaData) -> bool:
    """Statistics are decoded only where no value is expected, since a damaged minimum makes PyArrow abort."""
    if not chunk.has_dictionary_page or chunk.data_page_offset - chunk.dictionary_page_offset > _EMPTY_DICTIONARY_BYTES:
        return False
    statistics = chunk.statistics
    return statistics is not None and bool(statistics.null_count == chunk.num_values)


def without_halves(table: pa.Table) -> pa.Table:
    """The table with half floats as floats: neither DuckDB nor Python takes them from Arrow."""
    fields = [
        field.with_type(pa.list_(pa.float32()))
        if pa.types.is_list(field.type) and field.type.value_type == pa.float16()
        else field
        for field in table.schema
    ]
    return table.cast(pa.schema(fields, table.schema.metadata))


def _selected(schema: pa.Schema, columns: Sequence[str] | None) -> pa.Schema:
    return pa.schema(map(schema.field, dict.fromkeys(columns)), schema.metadata) if columns else schema


def _renamed(table: pa.Table, names: list[str]) -> pa.Table:
    """A table without columns would lose its number of rows."""
    return table if table.column_names == names else table.rename_columns(names)


# ----------------------------------------------------------------------------------------------------------------------
# The footers of Parquet files, parsed once.
#
# That of a file of `clips/` describes hundreds of columns, and a command opens the same file dozens of times. A footer
# is recognized by its bytes, or by its object's hash, so a file that has been replaced never gets its predecessor's.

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
