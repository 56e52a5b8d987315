"""Exact order statistics of values that are never in one place: radix selection.

A float becomes an integer key of the same order. Each pass over the parts counts the next 16 bits of those keys that
begin like a wanted one, and the counts add up. So a float32 takes two passes, however many ranks are wanted. A part's
keys are stored in order, so a later search looks only at those near the wanted ranks.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

import numpy as np
import pyarrow as pa

from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, Results

_BITS = 16
_PIECES = 16  # counts of so many parts are added up at once


class _Parts(Protocol):
    """What is needed here of `Snapshot`, which builds on this module."""

    results: Results

    @property
    def map(self) -> Callable[..., Iterator[Any]]: ...


@dataclass(frozen=True)
class Within:
    """The clips that count. Those that are `masked` count with their value in `masked_column`, if they have one."""

    clips: ClipSet
    masked: ClipSet | None = None
    masked_column: str = ""

    def of_part(self, rows: slice) -> Within:
        """Return the same for the part with these rows."""
        masked = None if self.masked is None else self.masked.of_part(rows)
        return Within(self.clips.of_part(rows), masked, self.masked_column)

    def values(self, part: PartScores, column: str) -> np.ndarray:
        """Return the values that count in a part."""
        values = part.column(column)
        if self.masked is not None:
            outside = part.column(self.masked_column)
            values = np.where(self.masked.where & ~np.isnan(outside), outside, values)
        return np.asarray(values[self.clips.where])


class DigitCounts:
    """How often each digit occurs, added up over the parts. Digits that do not occur take no time or memory."""

    def __init__(self) -> None:
        self._pieces: list[tuple[np.ndarray, np.ndarray]] = []
        self.total = 0

    def add(self, digits: np.ndarray, counts: np.ndarray) -> None:
        """Add the counts of these ascending digits."""
        self._pieces.append((digits, counts))
        self.total += int(counts.sum())
        if len(self._pieces) > _PIECES:
            self.sums()

    def narrowed(self, prefix: int, place: int) -> tuple[int, int]:
        """Return the prefix with the next digit of the key at `place`, and its place among the keys that begin so."""
        digits, counts = self.sums()
        ends = np.cumsum(counts)
        at = int(np.searchsorted(ends, place, "right"))
        return prefix << _BITS | int(digits[at]), place - int(ends[at] - counts[at])

    def sums(self) -> tuple[np.ndarray, np.ndarray]:
        """Return the digits that occur, and their counts. There must be at least one."""
        pieces = self._pieces
        if len(pieces) > 1:
            digits, counts = map(np.concatenate, zip(*pieces, strict=True))
            sums = np.bincount(digits, counts).astype(np.int64)
            occurring = np.flatnonzero(sums)
            pieces = self._pieces = [(occurring, sums[occurring])]
        return pieces[0]


class CountedRanks:
    """The finite values of a column in ascending order: `add` each part's `first_digits`, then ask."""

    def __init__(
        self, scores: _Parts, column: str, kind: Any, first: DigitCounts | None = None, within: Within | None = None
    ) -> None:
        """`first`: the first digits, if they are counted already. `within`: the clips that count, by default all."""
        self._scores, self.column, self.kind, self.within = scores, column, kind, within
        self.first = first or DigitCounts()
        self.found: dict[int, float] = {}

    @property
    def count(self) -> int:
        """The number of values."""
        return self.first.total

    def add(self, digits: np.ndarray, counts: np.ndarray) -> None:
        self.first.add(digits, counts)

    def at(self, place: int) -> float:
        """The value at `place`, counted from 0, in ascending order."""
        select(self._scores, [(self, place)])
        return self.found[place]


def ranks_within(scores: _Parts, column: str, kind: Any, within: Within) -> CountedRanks:
    """Return the ranks of a column among some of the clips."""
    ranks = CountedRanks(scores, column, kind, within=within)
    for digits in scores.map(_first_digits_within, column, within, step="finding percentiles", columns=[column]):
        ranks.add(*digits)
    return ranks


def _first_digits_within(part: PartScores, column: str, within: Within) -> tuple[np.ndarray, np.ndarray]:
    return first_digits(within.values(part, column))


def first_digits(values: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """The first digits that occur among the keys of the values that are not NaN, and how often."""
    keys = _keys(values)
    counts = np.bincount((keys >> (8 * keys.itemsize - _BITS)).astype(np.intp))
    digits = np.flatnonzero(counts)
    return digits.astype(np.uint16), counts[digits]


def select(scores: _Parts, wanted: Iterable[tuple[CountedRanks, int]]) -> None:
    """Put the values at these places into `found`, all in the same passes. All ranks are among the same clips."""
    searches = [(ranks, place) for ranks, place in dict.fromkeys(wanted) if place not in ranks.found]
    if not searches:
        return

    def search(missing: list[int]) -> list[float]:
        return _search(scores, [searches[number] for number in missing])

    if searches[0][0].within is None:
        keys = [f"{ranks.column} {place}" for ranks, place in searches]
        values = scores.results.each(("ranks",), keys, search, is_lasting=True)
    else:
        values = _search(scores, searches)
    for (ranks, place), value in zip(searches, values, strict=True):
        ranks.found[place] = value


def _search(scores: _Parts, wanted: list[tuple[CountedRanks, int]]) -> list[float]:
    searches = {(ranks, place): ranks.first.narrowed(0, place) for ranks, place in wanted}
    within, known, values = wanted[0][0].within, _BITS, {}
    while searches:
        prefixes: dict[str, set[int]] = defaultdict(set)
        for (ranks, _), (prefix, _) in searches.items():
            prefixes[ranks.column].add(prefix)
        counts: dict[tuple[str, int], DigitCounts] = defaultdict(DigitCounts)
        for counted in scores.map(_next_digits, prefixes, known, within, step="finding percentiles", columns=prefixes):
            for key, digits in counted.items():
                counts[key].add(*digits)
        known += _BITS
        for (ranks, place), (prefix, rest) in list(searches.items()):
            searches[ranks, place] = counts[ranks.column, prefix].narrowed(prefix, rest)
            if known == np.finfo(ranks.kind).bits:
                values[ranks, place] = _value(searches.pop((ranks, place))[0], ranks.kind)
    return [values[each] for each in wanted]


def _next_digits(
    part: PartScores, prefixes: Mapping[str, set[int]], known: int, within: Within | None
) -> dict[tuple[str, int], tuple[np.ndarray, np.ndarray]]:
    found = {}
    for column, wanted in prefixes.items():
        if within is None:
            keys = part.shared(_sorted_keys, column)["key"].to_numpy()
        else:
            keys = np.sort(_keys(within.values(part, column)))
        unknown = 8 * keys.itemsize - known
        for prefix in wanted:
            start, stop = keys.searchsorted(np.array([prefix << unknown, prefix + 1 << unknown], keys.dtype))
            digits = (keys[start:stop] >> unknown - _BITS).astype(np.uint16)
            found[column, prefix] = np.unique(digits, return_counts=True)
    return found


def _sorted_keys(part: PartScores, column: str) -> pa.Table:
    return pa.table({"key": np.sort(_keys(part.column(column)))})


def _keys(values: np.ndarray) -> np.ndarray:
    """Negative floats have all their bits flipped, and the others their sign. -0.0 is 0.0."""
    bits = (values[~np.isnan(values)] + 0.0).view(f"u{values.itemsize}")
    sign = bits.dtype.type(1 << 8 * values.itemsize - 1)
    return np.where(bits >= sign, ~bits, bits | sign)


def _value(key: int, kind: Any) -> float:
    size = np.dtype(kind).itemsize
    sign = 1 << 8 * size - 1
    bits = key - sign if key >= sign else 2 * sign - 1 - key
    return float(np.array(bits, f"u{size}").view(kind))
