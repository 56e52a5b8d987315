"""The scores of one part of a dataset's clips: what a function that `Scores.map` calls can ask for."""

from __future__ import annotations

import hashlib
import io
import pickle
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, NamedTuple, Protocol, TypeVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.large_columns import by_piece
from curation.dataset.schema import Score
from curation.rules.columns import OTHER, WITHOUT_COLUMN, Column, filterable, precision
from pipelines.catalog.scores.clip_set import Spaced
from pipelines.catalog.scores.score_columns import (
    Columns,
    Provenance,
    columns_of,
    gather,
    is_absent,
    missing_bits,
    recoded,
    repetitive,
)

# ----------------------------------------------------------------------------------------------------------------------
# Where the results of queries on some clips are kept, so that they are not computed again.

Call = tuple[Any, ...]
"""A function's name and its arguments."""
Cache = Callable[[Call, Callable[[], Any]], Any]
"""Given a call and a function that computes it, returns the stored result, or computes and stores it."""
Missing = Callable[[list[int]], Sequence[Any]]
"""Given the positions of some keys in their list, computes a result for each."""


def digest_of(*values: Any) -> str:
    """The same for equal values, in any process."""
    written = io.BytesIO()
    pickler = pickle.Pickler(written)
    pickler.fast = True  # without references between equal objects, which depend on how these were made
    pickler.dump(values)
    return hashlib.sha256(written.getbuffer()).hexdigest()[:32]


class Results:
    """The results for one set of clips. A caller must not change a result, because the next caller may get it too.

    This class keeps only those of `once`. A dataset's parts have a subclass that keeps the others as well.
    """

    def __init__(self, cache: Cache | None = None) -> None:
        self._cache = cache
        self._answers: dict[Hashable, Any] = {}

    def once(self, key: Hashable, compute: Callable[[], Any]) -> Any:
        """Return a result that is kept in memory only."""
        if key not in self._answers:
            self._answers[key] = compute()
        return self._answers[key]

    def columns(self, keys: Sequence[Hashable], compute: Missing) -> list[Any]:
        """Return a large result for each key. They are kept in memory only, and apart from the small ones."""
        return list(compute(list(range(len(keys)))))

    def reused(self, call: Call, compute: Callable[[], Any], *, is_lasting: bool = False) -> Any:
        """Return a result that may be stored: an Arrow table, or JSON data and arrays.

        Args:
            is_lasting: it depends on no threshold, so it is worth storing also while a person tries some.
        """
        return compute() if self._cache is None else self._cache(call, compute)

    def each(self, call: Call, keys: Sequence[str], compute: Missing, *, is_lasting: bool = False) -> list[Any]:
        """Return a result for each key, as `reused` does. Only those that no earlier call has given are computed."""
        return list(compute(list(range(len(keys)))))


# ----------------------------------------------------------------------------------------------------------------------

_T = TypeVar("_T")


class Piece(Protocol):
    """Rows that are read together, such as a file. It may also have `take(rows, columns)`, to read only a few."""

    def read(self, columns: Sequence[str], encoded: Collection[str]) -> pa.Table:
        """These columns. Those in `encoded` may be given as dictionaries."""


class _Read(NamedTuple):
    """One score of a part. The codes of a label stand for the part's own `labels`."""

    values: dict[str, np.ndarray]
    provenance: Provenance
    labels: list[str]


def score_of(by_name: Mapping[str, Score], column: str) -> Score:
    """Return the score that a value column belongs to."""
    return by_name.get(column) or by_name[column.rpartition("|")[0]]


class PartScores:
    """Some clips. A score is read when it is first asked for, and then kept.

    Attributes:
        starts: the first row of each piece, and the number of rows.
        start: the place of its first clip among all parts.
        gates, labels: those of all parts, so that a code means the same in each; empty while they are not known.
        results: what is kept of earlier calls on the same clips.
    """

    starts: np.ndarray
    start: int

    def __init__(
        self,
        pieces: Sequence[Piece],
        starts: Sequence[int],
        schema: pa.Schema,
        *,
        start: int = 0,
        wanted: Sequence[Score] = (),
        gates: Sequence[str] = (),
        labels: Mapping[str, list[str]] | None = None,
        cache: Cache | Results | None = None,
    ) -> None:
        """`wanted`: the scores that are read together. `cache`: for the results of `reusable` functions."""
        self.pieces, self.clip_schema = pieces, schema
        self.starts, self.start, self.clips = np.array(starts), start, int(starts[-1])
        self.gates, self.labels = list(gates), dict(labels or {})
        self.results = cache if isinstance(cache, Results) else Results(cache)
        self._wanted = wanted
        self._context = [score.name for score in wanted], list(gates), dict(self.labels)
        self._values: dict[str, np.ndarray] = {}
        self._provenance_of: dict[str, Provenance] = {}
        self._with_models = set[str]()
        self._durations: Columns | None = None

    # --- scores ---

    @property
    def durations_us(self) -> np.ndarray:
        """Each clip's duration in whole microseconds: float64 (clips,)."""
        return self._without_scores.us

    @property
    def gate_codes(self) -> np.ndarray:
        """For each clip 0, or the number of the gate in `gates` that stopped it: (clips,)."""
        return self._without_scores.gate

    @property
    def _without_scores(self) -> Columns:
        """No `cached_property`: in Python 3.11, all parts would wait for the one that is being read."""
        if self._durations is None:
            found = self.results.once("durations", self._read_durations)
            gates = self.gates or found.gates
            self._durations = replace(found, gate=recoded(found.gate, found.gates, gates), gates=gates)
        return self._durations

    def _read_durations(self) -> Columns:
        stored = self.shared(PartScores._durations_table)
        gates = stored["gate"].combine_chunks()
        codes, names = gates.indices.to_numpy(), gates.dictionary.to_pylist()[1:]
        return Columns(stored["us"].to_numpy(), codes, np.empty(0, np.uint8), {}, names, {}, {})

    def _durations_table(self) -> pa.Table:
        """Nearly every query needs these, and they are read much faster from the cache than from Parquet."""
        found = self._gather([], ["duration_s", "gate"])
        return pa.table({"us": found.us, "gate": pa.DictionaryArray.from_arrays(found.gate, ["", *found.gates])})

    @property
    def columns(self) -> Columns:
        """The scores that are wanted, or were loaded."""
        self.read_ahead(self._wanted)
        return self._loaded

    @cached_property
    def _loaded(self) -> Columns:
        stored = [each for each in self._wanted if not isinstance(each, Column)]
        missing = missing_bits([self.column(columns_of(each)[0]) for each in stored], self.clips)
        found = replace(self._without_scores, missing=missing, labels=self.labels)
        return replace(found, values=self._values, provenance=self._provenance_of)

    def column(self, name: str) -> np.ndarray:
        """A value column, `gate`, `missing` or `place`: (clips,)."""
        if name == "place":
            return np.arange(self.clips)
        if name == "gate":
            return self.gate_codes
        if name == "missing":
            return self.columns.missing
        if name not in self._values:
            self.read_ahead([*self._wanted, score_of(self.by_name, name)])
        return self._values[name]

    @cached_property
    def by_name(self) -> dict[str, Score]:
        """Every score and column that a rule can name."""
        return WITHOUT_COLUMN | {each.name: each for each in (*filterable(self.clip_schema), *self._wanted)}

    def score(self, name: str) -> Score:
        """The score or column called `name`, with its values in `columns`."""
        if name not in WITHOUT_COLUMN:
            self.read_ahead([self.by_name[name]])
        return self.by_name[name]

    def provenance_of(self, score: Score) -> Provenance:
        """Return what measured a score that was loaded, and why it could not."""
        return self._provenance_of[score.name]

    def frequent_labels(self, name: str) -> list[str]:
        """Return the values of a text column that have a code of their own. For a score, there are none."""
        if not isinstance(self.by_name[name], Column):
            return []
        return [label for label in self.labels.get(name, ()) if label != OTHER]

    def read_ahead(self, scores: Iterable[Score], *, models: bool = False) -> None:
        """Read these scores together, which is faster than one by one.

        `models`: with the names of their models, which take as long as the values.
        """
        there = self._with_models if models else self._provenance_of
        new = list({each.name: each for each in scores if each.name not in there}.values())
        keys = [(each.name, *self.frequent_labels(each.name)) for each in new]
        if models:  # what is kept may lack them
            found = self._read(new, models=True)
            self.results.columns(keys, lambda missing: [found[number] for number in missing])
            self._with_models.update(each.name for each in new)
        else:
            found = self.results.columns(keys, lambda missing: self._read([new[number] for number in missing]))
        for score, read in zip(new, found, strict=True):
            self._add(score, read)

    def _add(self, score: Score, read: _Read) -> None:
        self._values.update(read.values)
        if score.kind == "label" and isinstance(score, Column):
            self.labels[score.name] = read.labels
        elif score.kind == "label":
            shared = self.labels.setdefault(score.name, read.labels)
            codes = read.values[score.name].astype(np.min_scalar_type(len(shared)), copy=False)
            self._values[score.name] = recoded(codes, read.labels, shared)
        self._provenance_of[score.name] = read.provenance

    def _read(self, scores: Sequence[Score], *, models: bool = False) -> list[_Read]:
        found = {each.name: self._read_column(each) for each in scores if isinstance(each, Column)}
        if measured := [each for each in scores if each.name not in found]:
            endings = ("", "_error", "_model") if models else ("", "_error")
            gathered = self._gather(measured, [each.column + ending for each in measured for ending in endings])
            for each in measured:
                values = {column: gathered.values[column] for column in columns_of(each)}
                found[each.name] = _Read(values, gathered.provenance[each.name], gathered.labels.get(each.name, []))
        return [found[each.name] for each in scores]

    def _gather(self, scores: Sequence[Score], columns: Sequence[str]) -> Columns:
        stored = set(self.clip_schema.names)
        names = [name for name in columns if name in stored] or ["gate"]  # without a column, a table has no rows
        encoded = [*repetitive(names), *(score.column for score in scores if score.kind == "label")]
        return gather(scores, self.starts, lambda number: self.pieces[number].read(names, encoded))

    def _read_column(self, column: Column) -> _Read:
        values, labels = self._codes(column) if column.kind == "label" else (self._numbers(column), [])
        return _Read({column.name: values}, Provenance(int(np.count_nonzero(~is_absent(values)))), labels)

    def _numbers(self, column: Column) -> np.ndarray:
        values = np.empty(self.clips, precision(column))
        for rows, table in self.stream(column.reads):
            values[rows] = column.numbers(table)
        return values

    def _codes(self, column: Column) -> tuple[np.ndarray, list[str]]:
        """A text column as codes of its most frequent values and OTHER: millions of captions are not held in memory."""
        labels = self.frequent_labels(column.name)
        codes = np.empty(self.clips, np.uint8)
        for rows, table in self.stream(column.reads):
            texts = table[column.name].cast(pa.string())
            found = pc.index_in(texts, pa.array(labels, pa.string())).fill_null(len(labels))
            codes[rows] = np.where(texts.is_valid(), np.asarray(found) + 1, 0)
        return codes, labels + [OTHER] * bool((codes > len(labels)).any())

    # --- stored columns ---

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

    def take(self, rows: np.ndarray, names: Sequence[str]) -> pa.Table:
        """Return these columns of these ascending rows. Where a piece can, it skips the other rows."""
        types = pa.schema(map(self.clip_schema.field, dict.fromkeys(names)))
        tables = [types.empty_table()]
        for number, its_rows in by_piece(rows, self.starts):
            piece = self.pieces[number]
            if hasattr(piece, "take"):
                tables.append(piece.take(its_rows, types.names).cast(types))
            else:
                tables.append(piece.read(types.names, ()).take(its_rows).cast(types))
        return pa.concat_tables(tables)

    def stream(self, names: Sequence[str]) -> Iterator[tuple[slice, pa.Table]]:
        """These columns of all clips, piece by piece in order, with the rows that a piece holds."""
        for number, start in enumerate(self.starts[:-1]):
            piece = self.part(number, names)
            yield slice(int(start), int(start) + piece.num_rows), piece

    def part(self, number: int, names: Sequence[str]) -> pa.Table:
        """These columns of the piece that begins at `starts[number]`."""
        return self.pieces[number].read(names, repetitive(names))

    def among(self, clip_ids: Sequence[str] | pa.Array) -> np.ndarray:
        """Which clips have one of these ids: bool (clips,)."""
        return np.array(pc.is_in(self.stored(["clip_id"])["clip_id"], pa.array(clip_ids, pa.string())), bool)

    # --- results that are kept ---

    def once(self, key: Hashable, answer: Callable[[], Any]) -> Any:
        """An answer that depends on the clips and on `key` alone: worked out at the first call."""
        return self.results.once(key, answer)

    def reused(self, function: Callable[..., _T], *arguments: Any) -> _T:
        """The result of a `reusable` function, from the cache if there is one."""
        call = (function.__module__, function.__name__, arguments, *self._context)
        result: _T = self.results.reused(call, partial(function, self, *arguments))
        return result

    def shared(self, function: Callable[..., _T], *arguments: Any) -> _T:
        """`reused`, for a result that depends on no threshold, gate or label, nor on which scores are read."""
        call = (function.__module__, function.__name__, arguments)
        result: _T = self.results.reused(call, partial(function, self, *arguments), is_lasting=True)
        return result
