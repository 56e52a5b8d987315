"""DuckDB for one snapshot: the relation `sources`, and what queries gather from the parts."""

from __future__ import annotations

import os
import tempfile
import threading
import uuid
import weakref
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import chain
from pathlib import Path
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.column_reader import read_footer
from curation.dataset.column_writer import write_batches
from curation.dataset.migrations import with_free_names
from pipelines.catalog.dataset import NEXT, Dataset
from pipelines.catalog.rows.parts import ClipPart
from pipelines.catalog.scores.stamps import readable
from pipelines.catalog.tables.spill import current_source_files, local_file, spilling
from pipelines.catalog.tables.sql import connect, open_sources, read_parquet, view_clips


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
        weakref.finalize(self, self._folder.cleanup)  # left to itself, it warns when it is collected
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

    @contextmanager
    def on_disk(self, relation: str, tables: Iterator[pa.Table], call: str) -> Iterator[None]:
        """Give the calling thread this relation through a file. The next block with the same `call` reuses the file."""
        spilled = self._spilled.get(relation)
        if spilled is None or spilled.call != call:
            spilled = self._spilled[relation] = _Spilled(self._folder.name, call, tables)
        self.connection().execute(f"CREATE OR REPLACE TEMP VIEW {relation} AS FROM {read_parquet([str(spilled.path)])}")
        yield  # meanwhile, `spilled` keeps the file although another thread replaces it


# ----------------------------------------------------------------------------------------------------------------------
# A dataset's clips as files of this machine, for SQL. Only `Clips.connect` needs them.

_COPIES: dict[tuple[int, str], deque[tempfile.TemporaryDirectory[str]]] = {}
"""By process and dataset, the folders of its latest snapshots. They outlast these, because a connection can."""
_SNAPSHOTS_KEPT = 4


class LocalTables:
    """A local file that is read as it is stored stays where it is. All others are copied, one part at a time."""

    def __init__(self, dataset: Dataset, parts: Sequence[ClipPart]) -> None:
        self._dataset = dataset
        self._folder = _temporary_folder(dataset)
        with readable(dataset):
            self._clips = [_local_clips(dataset, part, self._folder.name) for part in parts]

    def connect(self) -> duckdb.DuckDBPyConnection:
        """Return a new connection with the relation `clips`."""
        con = connect()
        with readable(self._dataset):
            view_clips(con, self._clips)
        return con


def join_edits(con: duckdb.DuckDBPyConnection, edited: Sequence[pa.Table], places: np.ndarray | None = None) -> None:
    """Give the relation `clips` the columns of those `edited` tables that have rows, and only the rows at `places`."""
    query = "SELECT * FROM stored"
    for number, table in enumerate(edited):
        if len(table):
            con.register(f"edited_{number}", table)
            query += f" LEFT JOIN edited_{number} USING (clip_id)"
    if places is not None:
        con.register("selected", pa.table({"place": pa.array(places, pa.int64())}))
        query += " WHERE place IN (SELECT place FROM selected)"
    con.execute("ALTER VIEW clips RENAME TO stored")
    con.execute(f"CREATE VIEW clips AS {query}")


def _local_clips(dataset: Dataset, part: ClipPart, folder: str) -> str:
    if part.is_as_stored and not _has_renamed_column(path := local_file(dataset, f"clips/{part.name}", folder)):
        return path
    path = os.path.join(folder, part.name.removeprefix(NEXT))
    with open(path, "wb") as file:
        write_batches(file, chain([part.schema.empty_table()], part.batches(part.schema.names)))
    return path


def _has_renamed_column(path: str) -> bool:
    try:
        written = read_footer(path).schema
    except ValueError, OSError:  # whoever reads its rows says what is wrong
        return False
    return bool(with_free_names(written).names != written.names)


def _temporary_folder(dataset: Dataset) -> tempfile.TemporaryDirectory[str]:
    folder = tempfile.TemporaryDirectory(prefix="clipmill-")
    _COPIES.setdefault((os.getpid(), dataset.storage.uri), deque(maxlen=_SNAPSHOTS_KEPT)).append(folder)
    return folder
