"""A dataset's tables at one moment, with its manual corrections applied. Nothing else opens them for queries.

A clip's *place* is its row number in a snapshot. It means nothing in another one.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

import duckdb
import numpy as np
import pyarrow as pa

from pipelines.catalog.dataset import Dataset, check_is_dataset
from pipelines.catalog.queries.local_tables import LocalTables, join_edits
from pipelines.catalog.queries.parted_scores import PartedScores
from pipelines.catalog.queries.stamps import CORRECTIONS, current_files
from pipelines.catalog.rows.journal import Edits

_T = TypeVar("_T")


class Snapshot:
    """The clips and sources as of its creation. Every query goes through `parts`, from any thread."""

    def __init__(self, dataset: Dataset, edits: Edits | None = None) -> None:
        """Raises DatasetError if there is no such dataset; `parts` raises SchemaError if the tables cannot be read."""
        self.dataset = dataset
        self.edits = edits or Edits(dataset)
        self.files = current_files(dataset, self.edits)
        check_is_dataset(dataset)
        self._kept: dict[str, Any] = {}
        self._making: dict[str, threading.RLock] = {}
        weakref.finalize(self, self._kept.clear)  # also at exit, where DuckDB reports a live connection as leaked

    def once(self, key: str, make: Callable[[], _T]) -> _T:
        """Something that depends on these tables alone: made at the first call."""
        with self._making.setdefault(key, threading.RLock()):
            if key not in self._kept:
                self._kept[key] = make()
        kept: _T = self._kept[key]
        return kept

    @property
    def parts(self) -> PartedScores:
        """The clips, for queries."""
        return self.once("parts", partial(PartedScores, self.dataset, self.edits))

    def take(self, places: np.ndarray, columns: Sequence[str]) -> pa.Table:
        """Stored columns of these rows, in their order. Only the row groups that hold them are read.

        Raises DatasetError if a file has been replaced: its rows would be other clips.
        """
        return self.parts.take_rows(places, columns)

    def is_replaced(self) -> bool:
        """Whether a file that it reads has been replaced or deleted."""
        return self.parts.is_replaced()

    def is_readable(self) -> bool:
        """Whether its rows can still be read. After a correction they are never those of now."""
        is_corrected = self.edits.refresh().corrections_stamp != self.files.get(CORRECTIONS, ())
        return not is_corrected and not self.is_replaced()

    def connect(self, places: np.ndarray | None = None) -> duckdb.DuckDBPyConnection:
        """A new connection whose relation `clips` has these rows, by default all. Where captions or transcripts were
        edited, it has the column `caption_edited` or `transcript_edited`."""
        con = self.once("local tables", lambda: LocalTables(self.dataset, self.parts.clip_files)).connect()
        join_edits(con, (self.edits.refresh().captions(), self.edits.transcripts()), places)
        return con
