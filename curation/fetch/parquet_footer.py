"""Read the sizes of columns from the footer of a Parquet file, which may be damaged.

DuckDB parses the entries, because a damaged one makes PyArrow's `RowGroupMetaData.column` abort the process.
"""

import glob
import tempfile
from collections.abc import Collection
from typing import NamedTuple

import pyarrow.parquet as pq

_SIZES = """
    SELECT column_id, row_group_id, total_uncompressed_size, total_compressed_size
    FROM parquet_metadata(?) WHERE list_contains(?, column_id)
"""


class ColumnChunk(NamedTuple):
    """A column's part of one row group. Sizes are in bytes."""

    path: str
    row_group: int
    size: int
    compressed_size: int


def column_chunks(footer: pq.FileMetaData, paths: Collection[str]) -> list[ColumnChunk]:
    """Return the chunks of these columns. A field of a struct is named like `video.bytes`.

    Raises:
        ValueError: the footer is damaged.
    """
    stored = [footer.schema.column(number).path for number in range(footer.num_columns)]
    numbers = [number for number, path in enumerate(stored) if path in paths]
    if not numbers:
        return []
    import duckdb  # slow to import, and most lists do not need it

    with tempfile.NamedTemporaryFile() as copy, duckdb.connect(config={"threads": 1}) as connection:
        footer.write_metadata_file(copy.name)
        try:
            rows = connection.execute(_SIZES, [glob.escape(copy.name), numbers]).fetchall()
        except duckdb.Error as error:
            raise ValueError("its footer is damaged") from error
    return [ColumnChunk(stored[number], *rest) for number, *rest in rows]
