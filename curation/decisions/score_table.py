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

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, TypeVar

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset import schema
from curation.dataset.column_reader import SchemaError as SchemaError
from curation.dataset.column_reader import check_version as check_version
from curation.decisions._clip_view import _clip_schema, _columns, _select, _starts
from curation.decisions._clip_view import connect as connect
from curation.decisions._clip_view import quote as quote
from curation.decisions._clip_view import text as text
from curation.decisions._clip_view import view_clips as view_clips
from curation.decisions.by_part import ClipSet, Scores, Spaced, most_first, reusable, value_counts
from curation.decisions.columns import CROPPED, DERIVED, OTHER, WITHOUT_COLUMN, Column, filterable, precision
from curation.decisions.rules import Frames, RulesError
from curation.decisions.score_columns import (
    Columns,
    Provenance,
    Ranked,
    _absent,
    _padded,
    columns_of,
    from_table,
    read_files,
    read_table,
)

_T = TypeVar("_T")
_FREQUENT = 12  # values of a text column that are counted one by one
_TEXTS_READ = 200_000  # to find those; evenly spaced ones where there are more
QUANTILES = (0.0, 0.01, 0.05, 0.1, 0.125, 0.25, 0.5, 0.75, 0.875, 0.9, 0.95, 0.99, 1.0)
TOP = 0.995  # the quantile at which a histogram's axis ends


@dataclass(frozen=True)
class Measured:
    """How many clips have a score, have an error instead, or were never looked at; and how many have no score though
    no gate stopped them."""

    scored: int
    failed: int
    not_measured: int
    unscored: int


def _no_set(name: str) -> pa.Array:
    raise RulesError(f"rules.found: no set of clips is called {name!r} here")


def nullable(values: np.ndarray) -> pa.Array:
    """An array over the same memory whose nulls are NaN, or 0 for codes."""
    bits = np.packbits(~_absent(values), bitorder="little")
    buffers = [pa.py_buffer(bits), pa.py_buffer(values)]
    return pa.Array.from_buffers(pa.from_numpy_dtype(values.dtype), len(values), buffers)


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


def frequent_values(scores: Scores, name: str) -> list[str]:
    """The values of a text column that get a code of their own, sorted."""
    counts = Counter[str]()
    for some in scores.map(_some_texts, name, Spaced.up_to(_TEXTS_READ, scores.clips), step=f"reading {name}"):
        counts.update(some)
    return sorted(label for label in list(most_first(counts))[:_FREQUENT] if label != OTHER)


@reusable
def _some_texts(part: ScoreTable, name: str, sample: Spaced) -> dict[str, int]:
    return value_counts(part.every(sample, [name])[name].cast(pa.string()))


class ScoreTable:
    """The relations above, built once from Parquet files or an Arrow table. As `Scores`, it is its own only part."""

    start = 0  # the place of its first clip among all parts
    columns: Columns
    starts: np.ndarray  # the first row of each file, and the number of rows

    def __init__(
        self,
        clips: Sequence[str] | pa.Table,
        *,
        con: duckdb.DuckDBPyConnection | None = None,
        scores: Sequence[schema.Score] | None = None,
    ) -> None:
        """`clips`: local Parquet paths, or a table. `scores`: those to read now, by default all of these clips; other
        scores and plain columns are read when `score` is first asked for them. Raises SchemaError."""
        self.con = con if con is not None else connect()
        self.clip_schema = _clip_schema(clips)
        self.known: tuple[schema.Score, ...] = schema.scores_of(self.clip_schema) if scores is None else tuple(scores)
        self.filterable = filterable(self.clip_schema)
        """Every score and column that a rule can name."""
        self.files: list[str] = []
        self._table: pa.Table | None = None
        self._ranked: dict[str, Ranked] = {}
        self._rows_of: dict[tuple[int, bool], str] = {}  # SQL for the rows of a file, with their embeddings or without
        self._answers: dict[Hashable, Any] = {}
        self.sets: Callable[[str], pa.Array] = _no_set
        """The clip ids of a set, by its name; raises RulesError."""
        self.joined_parts: Sequence[tuple[str, dict[str, Any]]] = ()
        """The stored rows that a join has taken out of `clips`, each after the id of the clip that has its frames."""
        self._open(clips)
        self._view()

    def _open(self, clips: Sequence[str] | pa.Table) -> None:
        view_clips(self.con, clips)
        if isinstance(clips, pa.Table) or not clips:
            self._table = clips if isinstance(clips, pa.Table) else schema.CLIPS.empty_table()
            self.starts = np.array([0, self._table.num_rows])
            self.columns = from_table(self._table, self.known)
        else:
            self.files = [str(path) for path in clips]
            self.starts = _starts(self.files)
            self.columns = read_files(self.files, self.known)

    def _view(self) -> None:
        """Everything that follows from the columns, and the relation `scores` over them."""
        columns = self.columns
        self.clips = len(columns)
        self.gates, self.labels = columns.gates, columns.labels
        self.ungated = self.clips - int(np.count_nonzero(columns.gate))  # clips that no gate stopped
        self.us = int(columns.us.sum())
        self.measured = dict.fromkeys(WITHOUT_COLUMN, Measured(self.clips, 0, 0, 0))
        for score in self.known:
            self._count(score)
        source = np.empty(self.clips, np.uint64)
        at = 0
        for batch in self.con.sql("SELECT hash(source_id) AS source FROM clips").to_arrow_reader(1 << 20):
            source[at : at + batch.num_rows] = batch["source"].to_numpy(zero_copy_only=False)
            at += batch.num_rows
        self.source = source
        flat = {"us": columns.us, "gate": columns.gate, "missing": columns.missing, "source": source}
        flat["place"] = np.arange(self.clips, dtype=np.uint32 if self.clips < 1 << 32 else np.uint64)
        arrays = {name: pa.array(values) for name, values in flat.items()}
        self._relation = pa.table({name: nullable(values) for name, values in columns.values.items()} | arrays)
        self.con.register("scores", self._relation)

    def _count(self, score: schema.Score) -> None:
        told, absent = self.columns.provenance[score.name], _absent(self.columns.values[columns_of(score)[0]])
        unscored = int(np.count_nonzero(absent & (self.columns.gate == 0)))
        self.measured[score.name] = Measured(told.scored, told.failed, self.clips - told.scored - told.failed, unscored)

    def _load(self, score: schema.Score) -> None:
        """Read one more score or column."""
        if isinstance(score, Column):
            self._add_column(self.columns, score)
        else:
            more = read_files(self.files, [score]) if self._table is None else from_table(self._table, [score])
            self.columns.values |= more.values
            self.columns.labels |= more.labels
            self.columns.provenance |= more.provenance
        self._count(score)

    def _add_column(self, columns: Columns, column: Column) -> None:
        values = self._codes(column) if column.kind == "label" else self._numbers(column)
        columns.values[column.name] = values
        columns.provenance[column.name] = Provenance(int(np.count_nonzero(~_absent(values))))

    def _frequent(self, name: str) -> list[str]:
        return frequent_values(self, name)

    def _numbers(self, column: Column) -> np.ndarray:
        values = np.empty(self.clips, precision(column))
        for rows, table in self.stream(column.reads):
            values[rows] = column.numbers(table)
        return values

    def _codes(self, column: Column) -> np.ndarray:
        """A text column as codes of its most frequent values and OTHER: millions of captions are not held in memory."""
        labels = self._frequent(column.name)
        codes = np.empty(self.clips, np.uint8)
        for rows, table in self.stream(column.reads):
            texts = table[column.name].cast(pa.string())
            found = pc.index_in(texts, pa.array(labels, pa.string())).fill_null(len(labels))
            codes[rows] = np.where(texts.is_valid(), np.asarray(found) + 1, 0)
        self.labels[column.name] = labels + [OTHER] * bool((codes > len(labels)).any())
        return codes

    def with_columns(self, relation: str, **columns: np.ndarray) -> None:
        """Register `scores` with more columns, without copying, as another relation."""
        table = self._relation.select([name for name in self._relation.column_names if name not in columns])
        for name, values in columns.items():
            table = table.append_column(name, pa.array(values))
        self.con.register(relation, table)

    def column(self, name: str) -> np.ndarray:
        """A value column of `scores`, `gate`, `missing` or `place`: (clips,)."""
        if name == "place":
            return np.asarray(self.once("place", lambda: np.arange(self.clips)))
        if name in ("gate", "missing"):
            found: np.ndarray = getattr(self.columns, name)
            return found
        return self.columns.values[name]

    @property
    def seconds(self) -> float:
        """Seconds of all candidate clips."""
        return self.us / 1e6

    def score(self, name: str) -> schema.Score:
        """The score or column called `name`, with its values in memory. Raises KeyError naming the known ones."""
        for candidate in (*self.known, *self.filterable, *WITHOUT_COLUMN.values()):
            if candidate.name == name:
                if name not in self.measured:
                    self._load(candidate)
                return candidate
        raise KeyError(f"no score is called {name!r}; known: {', '.join(s.name for s in self.known)}")

    def read(self, names: Iterable[str]) -> None:
        """Announce that `score` will be asked for these, so that many parts are read once. It ignores other names."""

    def outside(self, within: Sequence[str] | None, without: Sequence[str] | None) -> np.ndarray:
        """Which clips are in none of the sets `within`, or in one of those `without`: bool (clips,). Raises
        RulesError."""
        return self.outside_of(listed_ids(self, within), listed_ids(self, without))

    def outside_of(self, *listed: pa.Array | None) -> np.ndarray:
        """`outside`, given the clip ids of `within` and of `without`."""
        key = ("outside", *(None if ids is None else tuple(ids.to_pylist()) for ids in listed))

        def compare() -> np.ndarray:
            found = np.zeros(self.clips, bool)
            for rows, table in self.stream(["clip_id"]):
                for ids, wanted in zip(listed, (True, False), strict=True):
                    if ids is not None:
                        found[rows] |= np.asarray(pc.is_in(table["clip_id"], value_set=ids)) != wanted
            return found

        return np.asarray(self.once(key, compare))

    def among(self, clip_ids: Sequence[str]) -> np.ndarray:
        """Which clips have one of these ids: bool (clips,)."""
        places: dict[str, int | None] = self.once("places", dict)
        if new := [each for each in clip_ids if each not in places]:
            looked_up: dict[str, int | None] = dict.fromkeys(new)
            for rows, table in self.stream(["clip_id"]):
                hits = np.flatnonzero(pc.is_in(table["clip_id"], pa.array(new, pa.string())))
                looked_up |= zip(table["clip_id"].take(hits).to_pylist(), (rows.start + hits).tolist(), strict=True)
            places |= looked_up
        found = np.zeros(self.clips, bool)
        found[[place for each in clip_ids if (place := places[each]) is not None]] = True
        return found

    def ranked(self, column: str) -> Ranked:
        """The finite values of a numeric column of `scores` in order. Kept for the next call."""
        if column not in self._ranked:
            self._ranked[column] = Ranked(self.columns.values[column], (*QUANTILES, TOP))
        return self._ranked[column]

    def find_ranks(self, places: Iterable[tuple[str, int]]) -> None:
        """Announce that `ranked` columns will be asked for these places, so that many parts are read once."""

    def prepare(self) -> None:
        """Put every column in order now, so that the first question need not wait for it."""
        for score in self.known:
            if score.kind != "label" and self.measured[score.name].scored:
                for column in columns_of(score):
                    self.ranked(column)

    def provenance(self, score: schema.Score) -> Provenance:
        """What measured a score, and why it could not be."""
        return self.columns.provenance[score.name]

    def once(self, key: Hashable, answer: Callable[[], Any]) -> Any:
        """An answer that depends on the clips and on `key` alone: worked out at the first call."""
        if key not in self._answers:
            self._answers[key] = answer()
        return self._answers[key]

    @property
    def part_starts(self) -> list[int]:
        return [0, self.clips]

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
    def gathered(
        self, relation: str, function: Callable[..., pa.Table], *arguments: Any, step: str, columns: Iterable[str] = ()
    ) -> Iterator[None]:
        """As `Scores.gathered`."""
        self.con.register(relation, function(self, *arguments))
        try:
            yield
        finally:
            self.con.unregister(relation)

    def reused(self, function: Callable[..., _T], *arguments: Any) -> _T:
        """The result of a `reusable` function. With the scores in memory, computing it is faster than storing it."""
        return function(self, *arguments)

    def shared(self, function: Callable[..., _T], *arguments: Any) -> _T:
        """`reused`, for a large result that depends on no gate or label, nor on which scores are read: stored once."""
        return function(self, *arguments)

    def stored(self, names: Sequence[str]) -> pa.Table:
        """These columns of all clips. For large ones, use `stream`."""
        return self.every(Spaced(1), names)

    def every(self, sample: Spaced, names: Sequence[str]) -> pa.Table:
        """These columns of some clips."""
        types, pieces, stride = pa.schema(map(self.clip_schema.field, names)), [], sample.stride
        for rows, table in self.stream(names):
            first = sample.of_part(rows).first
            pieces.append((table if stride == 1 else table.take(np.arange(first, len(table), stride))).cast(types))
        return pa.concat_tables(pieces)

    def stream(self, names: Sequence[str]) -> Iterator[tuple[slice, pa.Table]]:
        """These columns of all clips, piece by piece in the order of `scores`, with the rows that a piece holds."""
        for number, start in enumerate(self.starts[:-1]):
            piece = self.part(number, names)
            yield slice(int(start), int(start) + piece.num_rows), piece

    def part(self, number: int, names: Sequence[str]) -> pa.Table:
        """These columns of the piece that begins at `starts[number]`."""
        if self._table is None:
            return read_table(self.files[number], names, self.clip_schema)
        return _padded(self._table, names, self.clip_schema)

    def rows(self, places: Iterable[int], *, embeddings: bool = True) -> list[dict[str, Any]]:
        """Whole rows of `clips`, with the derived columns, by their places in `scores`, in the order given; places
        that are none are left out.

        The embeddings take longer to read than all the rest.
        """
        wanted = list(places)
        by_file: dict[int, list[int]] = {}
        for place in wanted:
            if 0 <= place < self.clips:
                by_file.setdefault(int(np.searchsorted(self.starts, place, "right")) - 1, []).append(place)
        found: dict[int, dict[str, Any]] = {}
        for number, some in by_file.items():
            if self.files:  # one file at a time: the view over all of them would look into every one
                start, key = int(self.starts[number]), (number, embeddings)
                if key not in self._rows_of:
                    source = f"read_parquet({text(self.files[number])}, file_row_number = true)"
                    place_of = f"{start} + file_row_number"
                    present = _columns(self.con, source)
                    self._rows_of[key] = _select(self.clip_schema, present, source, place_of, embeddings=embeddings)
                rows = [place - start for place in some]
                near = f"file_row_number BETWEEN {min(rows)} AND {max(rows)}"  # of other rows nothing is read
                sql = f"{self._rows_of[key]} WHERE {near} AND file_row_number IN ({', '.join(map(str, rows))})"
            else:
                columns = "*" if embeddings else "* EXCLUDE (embedding)"
                sql = f"SELECT {columns} FROM clips WHERE place IN ({', '.join(map(str, some))})"
            result = self.con.execute(sql)
            names = [column[0] for column in result.description or []]
            for values in result.fetchall():
                row = dict(zip(names, values, strict=True))
                found[row["place"]] = row
        for column in (*DERIVED, *CROPPED):
            inputs = pa.table({name: [row.get(name) for row in found.values()] for name in column.reads})
            for row, value in zip(found.values(), nullable(column.numbers(inputs)).to_pylist(), strict=True):
                row.setdefault(column.column, value)
        return [found[place] for place in wanted if place in found]
