"""The scores of one part of a dataset's clips: what a function that `Scores.map` calls can ask for."""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Protocol, TypeVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import Score
from curation.decisions.clip_set import Spaced
from curation.decisions.columns import OTHER, WITHOUT_COLUMN, Column, filterable, precision
from curation.decisions.score_columns import Columns, Provenance, _absent, gather, needed, recoded, repetitive

_T = TypeVar("_T")
Cache = Callable[[tuple[Any, ...], Callable[[], Any]], Any]
"""Given a call and a function that computes it, returns the stored result, or computes and stores it."""


class Piece(Protocol):
    """Rows that are read together, such as a file."""

    def read(self, columns: Sequence[str], encoded: Collection[str]) -> pa.Table:
        """These columns. Those in `encoded` may be given as dictionaries."""


class PartScores:
    """Some clips. A score is read when it is first asked for, and then kept.

    Attributes:
        starts: the first row of each piece, and the number of rows.
        start: the place of its first clip among all parts.
        gates, labels: those of all parts, so that a code means the same in each; empty while they are not known.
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
        cache: Cache | None = None,
    ) -> None:
        """`wanted`: the scores that `columns` has. `cache`: for the results of `reusable` functions."""
        self.pieces, self.clip_schema = pieces, schema
        self.starts, self.start, self.clips = np.array(starts), start, int(starts[-1])
        self.gates, self.labels = list(gates), dict(labels or {})
        self._wanted, self._cache = wanted, cache
        self._context = [score.name for score in wanted], list(gates), dict(self.labels)
        self._columns: Columns | None = None
        self._answers: dict[Hashable, Any] = {}

    # --- scores ---

    @property
    def columns(self) -> Columns:
        """The scores that are wanted, or were loaded."""
        return self.load(self._wanted, models=False) if self._columns is None else self._columns

    def column(self, name: str) -> np.ndarray:
        """A value column, `gate`, `missing` or `place`: (clips,)."""
        if name == "place":
            return np.asarray(self.once("place", lambda: np.arange(self.clips)))
        if name in ("gate", "missing"):
            found: np.ndarray = getattr(self.columns, name)
            return found
        return self.columns.values[name]

    @cached_property
    def by_name(self) -> dict[str, Score]:
        """Every score and column that a rule can name."""
        return WITHOUT_COLUMN | {each.name: each for each in (*filterable(self.clip_schema), *self._wanted)}

    def score(self, name: str) -> Score:
        """The score or column called `name`, with its values in `columns`."""
        if name not in WITHOUT_COLUMN and name not in self.columns.provenance:
            self.load([self.by_name[name]])
        return self.by_name[name]

    def load(self, scores: Sequence[Score], *, models: bool = True) -> Columns:
        """Add these scores to `columns`. `models`: with the names of their models, which take as long as the values."""
        new = [each for each in scores if self._columns is None or each.name not in self._columns.provenance]
        measured = [each for each in new if not isinstance(each, Column)]
        if self._columns is None:
            self._columns = self._read(measured, models)
        elif measured:
            more = self._read(measured, models)
            self._columns.values |= more.values
            self._columns.provenance |= more.provenance
        for column in (each for each in new if isinstance(each, Column)):
            values = self._codes(column) if column.kind == "label" else self._numbers(column)
            self._columns.values[column.name] = values
            self._columns.provenance[column.name] = Provenance(int(np.count_nonzero(~_absent(values))))
        return self._columns

    def _read(self, scores: Sequence[Score], models: bool) -> Columns:
        stored = set(self.clip_schema.names)
        names = [name for name in needed(scores) if name in stored and (models or not name.endswith("_model"))]
        encoded = [*repetitive(names), *(score.column for score in scores if score.kind == "label")]
        found = gather(scores, self.starts, lambda number: self.pieces[number].read(names, encoded))
        if self.gates:
            found.gate, found.gates = recoded(found.gate, found.gates, self.gates), self.gates
        for name, own in found.labels.items():
            shared = self.labels.setdefault(name, own)
            codes = found.values[name].astype(np.min_scalar_type(len(shared)), copy=False)
            found.values[name] = recoded(codes, own, shared)
        found.labels = self.labels
        return found

    def _numbers(self, column: Column) -> np.ndarray:
        values = np.empty(self.clips, precision(column))
        for rows, table in self.stream(column.reads):
            values[rows] = column.numbers(table)
        return values

    def _codes(self, column: Column) -> np.ndarray:
        """A text column as codes of its most frequent values and OTHER: millions of captions are not held in memory."""
        labels = [label for label in self.labels[column.name] if label != OTHER]
        codes = np.empty(self.clips, np.uint8)
        for rows, table in self.stream(column.reads):
            texts = table[column.name].cast(pa.string())
            found = pc.index_in(texts, pa.array(labels, pa.string())).fill_null(len(labels))
            codes[rows] = np.where(texts.is_valid(), np.asarray(found) + 1, 0)
        self.labels[column.name] = labels + [OTHER] * bool((codes > len(labels)).any())
        return codes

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

    def stream(self, names: Sequence[str]) -> Iterator[tuple[slice, pa.Table]]:
        """These columns of all clips, piece by piece in order, with the rows that a piece holds."""
        for number, start in enumerate(self.starts[:-1]):
            piece = self.part(number, names)
            yield slice(int(start), int(start) + piece.num_rows), piece

    def part(self, number: int, names: Sequence[str]) -> pa.Table:
        """These columns of the piece that begins at `starts[number]`."""
        return self.pieces[number].read(names, repetitive(names))

    def outside_of(self, *listed: pa.Array | None) -> np.ndarray:
        """Which clips have none of the first clip ids, or one of the second: bool (clips,). None tests nothing."""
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

    # --- results that are kept ---

    def once(self, key: Hashable, answer: Callable[[], Any]) -> Any:
        """An answer that depends on the clips and on `key` alone: worked out at the first call."""
        if key not in self._answers:
            self._answers[key] = answer()
        return self._answers[key]

    def reused(self, function: Callable[..., _T], *arguments: Any) -> _T:
        """The result of a `reusable` function, from the cache if there is one."""
        return self._cached(function, arguments, *self._context)

    def shared(self, function: Callable[..., _T], *arguments: Any) -> _T:
        """`reused`, for a large result that depends on no gate or label, nor on which scores are read: stored once."""
        return self._cached(function, arguments)

    def _cached(self, function: Callable[..., _T], arguments: tuple[Any, ...], *context: Any) -> _T:
        if self._cache is None:
            return function(self, *arguments)
        call = (function.__module__, function.__name__, arguments, *context)
        result: _T = self._cache(call, lambda: function(self, *arguments))
        return result
