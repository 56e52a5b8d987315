"""Some columns of a file of `clips/`, without fetching the others: the embeddings are most of its bytes."""

from collections.abc import Collection
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.extra_columns import conformed, with_free_names
from curation.dataset.storage import Storage
from curation.decisions.score_table import SchemaError, check_version


def read_columns(storage: Storage, name: str, wanted: pa.Schema, encoded: Collection[str] = ()) -> pa.Table:
    """As they are stored. `encoded`: text columns that may be given as dictionaries. Raises SchemaError."""
    path = storage.path(f"clips/{name}")
    with pa.OSFile(path) if storage.is_local else storage.fs.open(path, "rb", cache_type="none") as stream:
        try:
            return _read(stream, wanted, encoded, path)
        except pa.ArrowInvalid as error:
            raise SchemaError(f"{storage.url(f'clips/{name}')} cannot be read ({error})") from None


def _read(stream: Any, wanted: pa.Schema, encoded: Collection[str], path: str) -> pa.Table:
    file = pq.ParquetFile(stream)
    written = file.schema_arrow
    check_version(written.metadata, path)
    stored = dict(zip(with_free_names(written).names, written.names, strict=True))
    there = [name for name in wanted.names if name in stored and not _is_null(file, stored[name])]
    texts = [name for name in there if name in encoded and written.field(stored[name]).type == pa.string()]
    if texts:
        file = pq.ParquetFile(stream, metadata=file.metadata, read_dictionary=[stored[name] for name in texts])
    table = file.read([stored[name] for name in there], use_threads=False)
    table = table.rename_columns(there) if there else table
    fields = (each.with_type(table[each.name].type) if each.name in texts else each for each in wanted)
    return conformed(table, pa.schema(fields, wanted.metadata))


def _is_null(file: pq.ParquetFile, name: str) -> bool:
    """Whether the footer says that a flat column has no value. Most of a dataset's columns are such."""
    try:
        number = file.reader.column_name_idx(name)
    except KeyError:  # a list, whose statistics count its elements
        return False
    groups = map(file.metadata.row_group, range(file.metadata.num_row_groups))
    counted = ((group.column(number).statistics, group.num_rows) for group in groups)
    return all(told is not None and told.null_count == rows for told, rows in counted)
