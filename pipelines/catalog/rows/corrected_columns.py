"""`edits/columns.parquet`: values of joined columns for clips that have no row of their own in `clips/`.

A row has the `clip_id` of a trimmed, split or joined clip, and its columns as a JSON object in `values`.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any

import pyarrow as pa

from curation.dataset.column_reader import SchemaError
from curation.dataset.segment import parquet_bytes
from pipelines.catalog.dataset import Dataset

NAME = "columns.parquet"
_FILE = f"edits/{NAME}"
_ROWS = pa.schema([("clip_id", pa.string()), ("values", pa.string())])


def read_column_values(dataset: Dataset) -> dict[str, dict[str, Any]]:
    """Return the values by clip id and column. Raises SchemaError if the file is damaged."""
    try:
        return {row["clip_id"]: json.loads(row["values"]) for row in dataset.read_table(_FILE).to_pylist()}
    except FileNotFoundError:
        return {}
    except ValueError, KeyError:
        raise SchemaError(f"{dataset}: {_FILE} is damaged; delete it and run `clipmill join` again") from None


def write_column_values(dataset: Dataset, values: Mapping[str, Mapping[str, Any]]) -> None:
    """Replace the file. The caller holds the lock on the dataset's decisions."""
    rows = [
        {"clip_id": key, "values": json.dumps(values[key], sort_keys=True)} for key in sorted(values) if values[key]
    ]
    if rows:
        dataset.storage.write(_FILE, parquet_bytes(pa.Table.from_pylist(rows, _ROWS)))
    else:
        dataset.storage.remove(_FILE)


def forget_column_values(dataset: Dataset, clip_ids: Iterable[str]) -> None:
    """Erase the values of these clips."""
    values = read_column_values(dataset)
    if gone := values.keys() & clip_ids:
        write_column_values(dataset, {clip_id: values[clip_id] for clip_id in values.keys() - gone})


def fitting(value: Any, kind: pa.DataType) -> Any:
    """Return the value, or None if its column has since been joined again with another type."""
    try:
        return pa.scalar(value, kind).as_py()
    except pa.ArrowException, TypeError:
        return None
