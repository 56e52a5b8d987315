"""Change some columns of a file of `clips/`."""

from collections.abc import Mapping
from typing import IO

import pyarrow as pa

from curation.dataset.column_reader import ColumnReader
from curation.dataset.segment import parquet_bytes


def write_with_columns(path: str, schema: pa.Schema, new: Mapping[str, pa.Array], out: IO[bytes]) -> None:
    """Write the rows of a local file with the columns of `schema`. Those in `new` get these values."""
    with pa.OSFile(path) as source:
        stored = ColumnReader(source).read(None, schema)
    out.write(parquet_bytes(pa.table([new.get(name, stored[name]) for name in stored.column_names], stored.schema)))
