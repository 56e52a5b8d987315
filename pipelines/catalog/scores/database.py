"""DuckDB for one snapshot: the relation `sources`, and what queries gather from the parts."""

from __future__ import annotations

import tempfile
import threading
import uuid
import weakref
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.scores.stamps import readable
from pipelines.catalog.tables.spill import current_source_files, spilling
from pipelines.catalog.tables.sql import open_sources, read_parquet


class _Spilled:
    """Tables in a temporary file, which is deleted when nobody holds this any more. `call` says what made them."""

    def __init__(self, folder: str, call: str, tables: Iterator[pa.Table]) -> None:
        self.call, self.path = call, Path(folder, f"{uuid.uuid4().hex}.parquet")
        weakref.finalize(self, self.path.unlink, missing_ok=True)
        first = next(tables)
        with pq.ParquetWriter(self.path, first.schema, compression="lz4", use_dictionary=False) as writer:
            for table in chain([first], tables):
                writer.write_table(table)


class Database:
    """It is opened on first use, and acts as the calling thread's connection."""

    def __init__(self, dataset: Dataset) -> None:
        self._dataset = dataset
        self._folder = tempfile.TemporaryDirectory(prefix="clipmill-")
        self._opening = threading.Lock()
        self._by_thread: dict[int | None, duckdb.DuckDBPyConnection] = {}  # None: the one that the others are made of
        weakref.finalize(self, self._by_thread.clear)  # also at exit, where DuckDB reports a live one as leaked
        self._spilled: dict[str, _Spilled] = {}  # by relation

    def __getattr__(self, name: str) -> Any:
        return getattr(self.connection(), name)

    def connection(self) -> duckdb.DuckDBPyConnection:
        """Return the calling thread's connection. Raises SchemaError."""
        with self._opening:
            if None not in self._by_thread:
                first = spilling()
                with readable(self._dataset):
                    open_sources(first, current_source_files(self._dataset, self._folder.name))
                self._by_thread[None] = first
            if (thread := threading.get_ident()) not in self._by_thread:
                self._by_thread[thread] = self._by_thread[None].cursor()
            return self._by_thread[thread]

    def on_disk(self, relation: str, tables: Iterator[pa.Table], call: str) -> None:
        """Give the calling thread this relation through a file. The next one with the same `call` reuses the file."""
        spilled = self._spilled.get(relation)
        if spilled is None or spilled.call != call:
            spilled = self._spilled[relation] = _Spilled(self._folder.name, call, tables)
        self.connection().execute(f"CREATE OR REPLACE TEMP VIEW {relation} AS FROM {read_parquet([str(spilled.path)])}")
