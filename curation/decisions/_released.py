"""`ScoreTable`, which holds all clips in memory, and the released functions that take one."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, TypeVar

import duckdb
import numpy as np
import pyarrow as pa

from curation.dataset import schema
from curation.dataset.column_reader import ColumnReader, naming_damage
from curation.decisions._clip_view import _clip_schema, _starts, connect, view_clips
from curation.decisions.balance import _best_column, _clusters_in, _fitted, _values
from curation.decisions.by_part import Scores
from curation.decisions.clip_ids import clip_numbers
from curation.decisions.clip_set import ClipSet
from curation.decisions.decide import Marked
from curation.decisions.distributions import _axis, _count_axis, _histogram, score_summaries
from curation.decisions.part_scores import PartScores
from curation.decisions.reasons import Bound, keeps_of, masks, reasons
from curation.decisions.sampling_rules import Balance
from curation.decisions.score_columns import Ranked, _padded, columns_of, nullable
from curation.decisions.score_table import QUANTILES, TOP, listed_ids
from curation.decisions.statistics import _clips_per_source

_T = TypeVar("_T")


@dataclass(frozen=True)
class _File:
    path: str
    schema: pa.Schema

    def read(self, columns: Sequence[str], encoded: Collection[str]) -> pa.Table:
        with pa.OSFile(self.path) as file, naming_damage(self.path):
            return ColumnReader(file).read(columns, self.schema, encoded)

    def take(self, rows: np.ndarray, columns: Sequence[str]) -> pa.Table:
        with pa.OSFile(self.path) as file, naming_damage(self.path):
            return ColumnReader(file).take(rows, columns, self.schema)


@dataclass(frozen=True)
class _InMemory:
    table: pa.Table
    schema: pa.Schema

    def read(self, columns: Sequence[str], encoded: Collection[str]) -> pa.Table:
        return _padded(self.table, columns, self.schema)


class ScoreTable(Scores, PartScores):
    """`Scores` that are their own only part, and so stay in memory. A dataset is not opened this way.

    Attributes:
        files: the Parquet files; empty where the rows are in memory.
        source: a hash of each clip's `source_id`.
    """

    _counts_ranks = False  # `Ranked` needs no pass over the clips

    def __init__(
        self,
        clips: Sequence[str] | pa.Table,
        *,
        con: duckdb.DuckDBPyConnection | None = None,
        scores: Sequence[schema.Score] | None = None,
    ) -> None:
        """`clips`: local Parquet paths, or a table. `scores`: those to read now, by default all of these clips; other
        scores and plain columns are read when `score` is first asked for them. Raises SchemaError."""
        self.con, whole = con if con is not None else connect(), _clip_schema(clips)
        view_clips(self.con, clips)
        self.files = [] if isinstance(clips, pa.Table) else [str(path) for path in clips]
        known = schema.scores_of(whole) if scores is None else scores
        if self.files:
            super().__init__([_File(path, whole) for path in self.files], _starts(self.files), whole, wanted=known)
        else:
            table = clips if isinstance(clips, pa.Table) else whole.empty_table()
            super().__init__([_InMemory(table, whole)], [0, len(table)], whole, wanted=known)
        self._count(whole, 1, known)
        self.read(score.name for score in known)
        self.source = np.asarray(self.con.execute("SELECT hash(source_id) AS source FROM clips").fetchnumpy()["source"])
        self._register_scores()

    def _register_scores(self) -> None:
        columns = self.columns
        flat = {"us": columns.us, "gate": columns.gate, "missing": columns.missing, "source": self.source}
        flat["place"] = np.arange(self.clips, dtype=np.uint32 if self.clips < 1 << 32 else np.uint64)
        arrays = {name: pa.array(values) for name, values in flat.items()}
        self._relation = pa.table({name: nullable(values) for name, values in columns.values.items()} | arrays)
        self.con.register("scores", self._relation)

    def with_columns(self, relation: str, **columns: np.ndarray) -> None:
        """Register `scores` with more columns, without copying, as another relation."""
        table = self._relation.select([name for name in self._relation.column_names if name not in columns])
        for name, values in columns.items():
            table = table.append_column(name, pa.array(values))
        self.con.register(relation, table)

    def outside(self, within: Sequence[str] | None, without: Sequence[str] | None) -> np.ndarray:
        """Which clips are in none of the sets `within`, or in one of those `without`: bool (clips,). Raises
        RulesError."""
        return self.outside_of(listed_ids(self, within), listed_ids(self, without))

    def ranked(self, column: str) -> Ranked:
        """The finite values of a numeric column of `scores` in order. Kept for the next call."""
        ranked: Ranked = self.once(("ranked", column), lambda: Ranked(self.column(column), (*QUANTILES, TOP)))
        return ranked

    def prepare(self) -> None:
        """Put every column in order now, so that the first question need not wait for it."""
        for score in self.known:
            if score.kind != "label" and self.measured[score.name].scored:
                for column in columns_of(score):
                    self.ranked(column)

    def map(
        self,
        function: Callable[..., _T],
        *arguments: Any,
        step: str,
        columns: Iterable[str] = (),
        only: ClipSet | None = None,
    ) -> Iterator[_T]:
        """As `Scores.map`."""
        yield function(self, *arguments)


@contextmanager
def marked(scores: ScoreTable, bounds: Sequence[Bound]) -> Iterator[Marked]:
    """Compute the mask of every clip once, for as long as several questions are asked about the same bounds."""
    found = reasons(scores, bounds)
    made = masks(scores, found)
    keeps = keeps_of(found, made)
    scores.with_columns("marked_scores", **({} if made.dtype.hasobject else {"mask": made}), keep=keeps.view(np.uint8))
    try:
        yield Marked(tuple(found), made, keeps, "marked_scores")
    finally:
        scores.con.unregister("marked_scores")


def best_first(scores: ScoreTable, balance: Balance) -> np.ndarray:
    """All places, the best clip first; clips without the score come last. Ids break ties, as a shuffle would."""
    best = _best_column(scores, balance)
    return np.asarray(
        scores.once(("best first", best), lambda: np.lexsort((clip_numbers(scores), _values(scores, *best))))
    )


def clusters_of(scores: ScoreTable, balance: Balance) -> np.ndarray:
    """The cluster of every clip, or NO_EMBEDDING: (clips,)."""
    return _clusters_in(scores, _fitted(scores, balance))


def score_summary(
    scores: ScoreTable, score: schema.Score, bounds: Sequence[Bound], marks: Marked, *, fixed_axis: bool = False
) -> dict[str, Any]:
    """One score: how many have it, its errors and models, its distribution before and after the decision.

    `fixed_axis`: the histogram's axis follows from the values alone, so that it stays while a bound moves.
    """
    return score_summaries(scores, [score], bounds, ClipSet.of(marks.keeps), fixed_axis=fixed_axis)[score.name]


def histogram(scores: ScoreTable, column: str, marks: Marked, bound: Bound | None) -> dict[str, Any]:
    """The histogram of one column, as `score_summaries` gives it."""
    axis = _axis(scores, column, bound)
    return _histogram(axis, _count_axis(scores, marks.keeps, axis))


def clips_per_source(scores: ScoreTable, marks: Marked) -> dict[str, Any]:
    """The paper's figure 2: how many sources have 0, 1, 2-3, 4-7, ... clips, before and after the decision."""
    return _clips_per_source(scores, ClipSet.of(marks.keeps))
