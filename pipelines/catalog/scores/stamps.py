"""Which files a dataset's tables have at one moment, and what to say if they cannot be read."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import duckdb
import pyarrow as pa

from curation.dataset.column_reader import SchemaError
from pipelines.catalog.dataset import COMPACTION, NEXT, Dataset
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.tables.read import raise_if_damaged

CORRECTIONS = "edits"
Stamps = dict[str, tuple[Any, ...]]
"""Files by name, each with what is different once it is replaced."""


def table_files(dataset: Dataset) -> Stamps:
    """The files that say which clips and sources a dataset has now."""
    listed = {
        f"{folder}/{name}": stamp
        for folder in ("sources", "clips")  # in this order: a job commits a source when its clips are there
        for name, stamp in dataset.storage.stamps(folder).items()
    }
    tables = ("clips/part-", "sources/part-", f"clips/{NEXT}", COMPACTION)
    return {name: stamp for name, stamp in listed.items() if name.startswith(tables)}


def current_files(dataset: Dataset, edits: Edits) -> Stamps:
    """`table_files`, and the corrections as one more."""
    stamp = edits.refresh().corrections_stamp
    return table_files(dataset) | ({CORRECTIONS: stamp} if stamp else {})


@contextmanager
def readable(dataset: Dataset) -> Iterator[None]:
    """Say in a sentence that tables cannot be read."""
    try:
        yield
    except (pa.ArrowInvalid, pa.ArrowKeyError, KeyError, ValueError, duckdb.Error) as error:
        if isinstance(error, SchemaError):
            raise
        raise_if_damaged(dataset, error)
        raise SchemaError(f"{dataset}: its tables cannot be read ({str(error).splitlines()[0]})") from None
