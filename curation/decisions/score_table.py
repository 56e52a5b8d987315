"""The scores of every candidate clip, as DuckDB sees them: the Parquet rows, and a narrow numeric table beside them.

Relations in the connection:

    clips   the Parquet rows with every column of `schema.CLIPS` (null where an older dataset lacks it) and the
            dataset's extra columns
    scores  one row per clip, in the order of the files: `us` (duration, microseconds), `gate` (0 or the number of the
            gate), `source` (hash of source_id), `place` (the row, counted over all files), `missing` (bit i: no value
            for the i-th known score), and per score its value columns: NAME for a number, NAME|low NAME|high NAME|mean
            for one value per frame, NAME as a code for a label

`scores` is a view of the arrays of `curation.decisions.score_columns`, which hold no value but finite numbers: DuckDB
sees null elsewhere. Seconds are summed as whole microseconds, so that sums do not depend on the order in which they are
added.
"""

# In every module that names DuckDB's types: an evaluated annotation keeps the type alive for as long as any library
# holds one of the module's functions, and DuckDB then prints a list of "leaked" objects at exit.
from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

import duckdb
import numpy as np
import pyarrow as pa

from curation.dataset import schema
from curation.dataset.column_reader import ColumnReader, naming_damage
from curation.dataset.column_reader import SchemaError as SchemaError
from curation.dataset.column_reader import check_version as check_version
from curation.decisions._clip_view import _clip_schema, _starts
from curation.decisions._clip_view import connect as connect
from curation.decisions._clip_view import quote as quote
from curation.decisions._clip_view import text as text
from curation.decisions._clip_view import view_clips as view_clips
from curation.decisions.by_part import ClipSet, Scores
from curation.decisions.by_part import Measured as Measured
from curation.decisions.by_part import frequent_values as frequent_values
from curation.decisions.part_scores import PartScores
from curation.decisions.rules import Frames
from curation.decisions.score_columns import Ranked, _padded, columns_of
from curation.decisions.score_columns import nullable as nullable

_T = TypeVar("_T")
QUANTILES = (0.0, 0.01, 0.05, 0.1, 0.125, 0.25, 0.5, 0.75, 0.875, 0.9, 0.95, 0.99, 1.0)
TOP = 0.995  # the quantile at which a histogram's axis ends


_LOW = {"any": "low", "all": "high", "mean": "mean"}
_HIGH = {"any": "high", "all": "low", "mean": "mean"}


def low_column(score: schema.Score, frames: Frames) -> str:
    """The column of `scores` that a lower bound is compared with."""
    return f"{score.name}|{_LOW[frames]}" if score.kind == "per_frame" else score.name


def high_column(score: schema.Score, frames: Frames) -> str:
    """The column of `scores` that an upper bound is compared with."""
    return f"{score.name}|{_HIGH[frames]}" if score.kind == "per_frame" else score.name


def listed_ids(scores: Scores, sets: Sequence[str] | None) -> pa.Array | None:
    """The clip ids of these sets. Raises RulesError."""
    return None if sets is None else pa.concat_arrays(map(scores.sets, sets))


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
