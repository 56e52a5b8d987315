"""A dataset's tables at one moment, with its manual corrections applied. Nothing else opens them for queries.

A clip's *place* is its row number in a snapshot. It means nothing in another one.
"""

from __future__ import annotations

import os
import tempfile
import threading
import weakref
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.extra_columns import with_free_names
from curation.dataset.schema import SCORES
from curation.decisions.score_table import SchemaError, ScoreTable, connect, view_clips
from curation.decisions.statistics import open_sources
from pipelines.catalog.corrected_rows import CorrectedRows, Row
from pipelines.catalog.dataset import COMPACTION, NEXT, Dataset, is_compacted
from pipelines.catalog.decide import DatasetError, check_is_dataset
from pipelines.catalog.edits import Edits
from pipelines.catalog.sample import Sample
from pipelines.catalog.sets import read_set

_T = TypeVar("_T")
_CORRECTIONS = "edits"
_CORRECTED_PARTS: dict[tuple[int, str], deque[tempfile.TemporaryDirectory[str]]] = {}
"""By process and dataset, the folders of its latest snapshots. They outlast these, because a connection can."""
_SNAPSHOTS_KEPT = 4
_BYTES_AT_ONCE = 1 << 28  # on average: an eighth of what an Arrow array holds, as rows differ in size

Stamps = dict[str, tuple[Any, ...]]
"""Files by name, each with what is different once it is replaced."""


@dataclass
class ClipTable:
    """The clips of a dataset without their scores in memory: a part of what a `ScoreTable` is, there much sooner.

    Attributes:
        con: has the relation `clips` of `curation.decisions.score_table`.
        files: the Parquet files; empty where the rows are in memory.
        starts: the first row of each file, and the number of rows.
    """

    con: duckdb.DuckDBPyConnection
    files: list[str]
    starts: np.ndarray


def table_files(dataset: Dataset) -> Stamps:
    """The files that say which clips and sources a dataset has now."""
    listed = {
        f"{folder}/{name}": stamp
        for folder in ("clips", "sources")
        for name, stamp in dataset.storage.stamps(folder).items()
    }
    tables = ("clips/part-", "sources/part-", f"clips/{NEXT}", COMPACTION)
    return {name: stamp for name, stamp in listed.items() if name.startswith(tables)}


def current_files(dataset: Dataset, edits: Edits) -> Stamps:
    """`table_files`, and the corrections as one more."""
    stamp = edits.refresh().corrections_stamp
    return table_files(dataset) | ({_CORRECTIONS: stamp} if stamp else {})


class Snapshot:
    """The clips and sources as of its creation; each view of them is read on first use and kept.

    Whoever runs a query on `scores` or `table` holds `lock`: they have one DuckDB connection each.
    """

    def __init__(
        self,
        dataset: Dataset,
        edits: Edits | None = None,
        lock: threading.RLock | None = None,
        sample: Sample | None = None,
    ) -> None:
        """With `sample`, only its rows. Raises DatasetError if there is no such dataset, SchemaError if its tables
        cannot be read."""
        self.dataset, self.sample = dataset, sample
        self.edits = edits or Edits(dataset)
        self.lock = lock or threading.RLock()
        self.files = current_files(dataset, self.edits)
        tables = sample or dataset
        self._clips, self._sources = _tables(tables)
        self._joined_parts: list[tuple[str, Row]] = []
        if _CORRECTIONS in self.files:
            self._folder = _temporary_folder(dataset)
            with readable(dataset):
                corrections = CorrectedRows(tables, self.edits)
                self._clips = _corrected(tables, self._clips, corrections, self._folder.name)
                self._joined_parts = corrections.joined_parts
        self._identities = [] if isinstance(self._clips, pa.Table) else list(map(_identity, self._clips))
        self._kept: dict[str, Any] = {}
        weakref.finalize(self, self._kept.clear)  # also at exit, where DuckDB reports a live connection as leaked

    def once(self, key: str, make: Callable[[], _T]) -> _T:
        """Something that depends on these tables alone: made at the first call."""
        if key not in self._kept:
            with self.lock:
                if key not in self._kept:
                    self._kept[key] = make()
        kept: _T = self._kept[key]
        return kept

    @property
    def scores(self) -> ScoreTable:
        """The scores, each read when a rule or query first names it."""
        return self.once("scores", partial(self.read_scores, only=()))

    @property
    def all_scores(self) -> ScoreTable:
        """The same with every score read, for statistics. That takes a minute with ten million clips."""
        self._kept["scores"] = scores = self.once("all scores", self.read_scores)
        return scores

    @property
    def table(self) -> ClipTable | ScoreTable:
        """The clips for a search, which needs no score."""
        return self.scores if "scores" in self._kept else self.once("table", self.read_table)

    def read_scores(self, only: Collection[str] | None = None) -> ScoreTable:
        """A table that is not kept, with the built-in scores named in `only` read, by default with all scores."""
        with readable(self.dataset):
            table = ScoreTable(self._clips, scores=None if only is None else [s for s in SCORES if s.name in only])
            table.sets = partial(read_set, self.dataset, edits=self.edits)
            table.joined_parts = self._joined_parts
            open_sources(table.con, self._sources)
        return table

    def read_table(self) -> ClipTable:
        """A table with a connection of its own."""
        con = connect()
        with readable(self.dataset):
            view_clips(con, self._clips)
            files = [] if isinstance(self._clips, pa.Table) else self._clips
            rows = [pq.read_metadata(path).num_rows for path in files] if files else [len(self._clips)]
        return ClipTable(con, files, np.cumsum([0, *rows]))

    def connect(self, places: np.ndarray | None = None) -> duckdb.DuckDBPyConnection:
        """A new connection whose relation `clips` has these rows, by default all. Where captions or transcripts were
        edited, it has the column `caption_edited` or `transcript_edited`."""
        con = self.read_table().con
        join_edits(con, (self.edits.refresh().captions(), self.edits.transcripts()), places)
        return con

    def take(self, places: np.ndarray, columns: Sequence[str]) -> pa.Table:
        """Stored columns of these rows, in their order. Only the parts that hold them are read, one at a time.

        Raises DatasetError if such a part has been replaced: its rows would be other clips.
        """
        scores, ordered = self.scores, np.sort(places)
        schema = pa.schema(map(scores.clip_schema.field, columns))
        pieces = [schema.empty_table()]
        for number, rows in _by_piece(ordered, scores.starts):
            try:
                part = scores.part(number, columns)
            finally:
                self._check_part(number)
            pieces.append(part.take(rows).cast(schema))
        table = pa.concat_tables(pieces)
        return table if np.array_equal(places, ordered) else _reordered(table, np.searchsorted(ordered, places))

    def _check_part(self, number: int) -> None:
        if self._identities and self._identities[number] != _identity(self._clips[number]):
            raise DatasetError(f"{self.dataset} changed while its clips were being read; try again")

    def is_replaced(self) -> bool:
        """Whether a file that it reads clips from has been replaced or deleted."""
        return bool(self._identities) and self._identities != list(map(_identity, self._clips))

    def is_readable(self) -> bool:
        """Whether its rows can still be read: they are in memory, or no file of them was replaced or deleted.
        After a correction they are never those of now."""
        if self.sample:  # every thumbnail asks, and listing thousands of files takes long
            is_corrected = self.edits.refresh().corrections_stamp != self.files.get(_CORRECTIONS, ())
            return not is_corrected and not self.is_replaced()
        now = current_files(self.dataset, self.edits)
        if now.get(_CORRECTIONS) != self.files.get(_CORRECTIONS):
            return False
        return not self._identities or self.files.items() <= now.items()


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


def _by_piece(ascending: np.ndarray, starts: np.ndarray) -> Iterator[tuple[int, np.ndarray]]:
    """The number of each piece that has some of these rows, and their places in it."""
    edges = np.searchsorted(ascending, starts)
    for number in np.flatnonzero(np.diff(edges)).tolist():
        yield number, ascending[edges[number] : edges[number + 1]] - starts[number]


def _reordered(table: pa.Table, order: np.ndarray) -> pa.Table:
    """`table.take(order)`, which would join all chunks of a column and so fail above 2 GB of text."""
    batches = table.to_batches()
    starts = np.cumsum([0, *map(len, batches)])
    blocks = []
    for block in np.array_split(order, 1 + table.nbytes // _BYTES_AT_ONCE):
        ascending = np.sort(block)
        found = [batches[number].take(rows) for number, rows in _by_piece(ascending, starts)]
        blocks.append(pa.Table.from_batches(found, table.schema).take(np.searchsorted(ascending, block)))
    return pa.concat_tables(blocks)


def _identity(path: str) -> tuple[int, ...]:
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return ()
    return found.st_ino, found.st_size, found.st_mtime_ns


def _tables(dataset: Dataset) -> tuple[list[str] | pa.Table, list[str] | pa.Table]:
    """The clips and the sources: as files where nobody is going to change those, else as they are now."""
    check_is_dataset(dataset)
    parts, source_parts = dataset.part_files("clips"), dataset.part_files("sources")
    if dataset.storage.is_local and all(map(is_compacted, [*parts, *source_parts])):
        clips = [dataset.storage.path(f"clips/{name}") for name in parts]
        if not any(map(_has_renamed_column, clips)):
            if isinstance(dataset, Sample):
                with readable(dataset):
                    return clips, dataset.sources()
            return clips, [dataset.storage.path(f"sources/{name}") for name in source_parts]
    with readable(dataset):
        return dataset.clips(), dataset.sources()


def _has_renamed_column(path: str) -> bool:
    try:
        written = pq.read_schema(path)
    except (ValueError, OSError):  # whoever reads its rows says what is wrong
        return False
    return bool(with_free_names(written).names != written.names)


def _temporary_folder(dataset: Dataset) -> tempfile.TemporaryDirectory[str]:
    folder = tempfile.TemporaryDirectory(prefix="clipmill-")
    _CORRECTED_PARTS.setdefault((os.getpid(), dataset.storage.uri), deque(maxlen=_SNAPSHOTS_KEPT)).append(folder)
    return folder


def _corrected(
    dataset: Dataset, clips: list[str] | pa.Table, corrections: CorrectedRows, folder: str
) -> list[str] | pa.Table:
    """Only the files that hold a corrected clip are written again, into `folder`."""
    if isinstance(clips, pa.Table):
        return corrections.applied(clips)
    schema, found = dataset.clip_schema(), []
    for path in clips:
        name = os.path.basename(path)
        is_changed = corrections.changes(pq.read_table(path, columns=["clip_id"])["clip_id"])
        found.append(os.path.join(folder, name) if is_changed else path)
        if is_changed:
            pq.write_table(corrections.applied(dataset.clip_part(name, schema=schema)), found[-1])
    return found


@contextmanager
def readable(dataset: Dataset) -> Iterator[None]:
    """Say in a sentence that tables cannot be read."""
    try:
        yield
    except (pa.ArrowInvalid, pa.ArrowKeyError, KeyError, ValueError, duckdb.Error) as error:
        if isinstance(error, SchemaError):
            raise
        raise SchemaError(f"{dataset}: its tables cannot be read ({str(error).splitlines()[0]})") from None
