"""Exact order statistics of values that are never in one place: radix selection.

A float becomes an integer key of the same order. Each pass over the parts counts the next 16 bits of those keys that
begin like a wanted one, and the counts add up. So a float32 takes two passes, however many ranks are wanted. A part's
keys are stored in order, so a later search looks only at those near the wanted ranks.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Protocol

import numpy as np
import pyarrow as pa

from curation.decisions.part_scores import PartScores

_BITS = 16
_DIGITS = 1 << _BITS


class _Parts(Protocol):
    """What is needed here of `Scores`, which builds on this module."""

    @property
    def map(self) -> Callable[..., Iterator[Any]]: ...

    def find_ranks(self, places: Iterable[tuple[str, int]]) -> None: ...


class CountedRanks:
    """What `Ranked` is for one part, for a column in many: `add` each part's `first_digits`, then ask."""

    def __init__(self, scores: _Parts, column: str, kind: Any) -> None:
        self._scores, self.column, self.kind = scores, column, kind
        self.first = np.zeros(_DIGITS, np.int64)
        self.count = 0
        self.found: dict[int, float] = {}

    def add(self, digits: np.ndarray, counts: np.ndarray) -> None:
        self.first[digits] += counts
        self.count += int(counts.sum())

    def at(self, place: int) -> float:
        """The value at `place`, counted from 0, in ascending order."""
        self._scores.find_ranks([(self.column, place)])
        return self.found[place]


def first_digits(values: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """The first digits that occur among the keys of the values that are not NaN, and how often."""
    keys = _keys(values)
    counts = np.bincount((keys >> (8 * keys.itemsize - _BITS)).astype(np.intp))
    digits = np.flatnonzero(counts)
    return digits.astype(np.uint16), counts[digits]


def select(scores: _Parts, wanted: Iterable[tuple[CountedRanks, int]]) -> None:
    """Put the values at these places into `found`, all in the same passes."""
    searches = {(ranks, place): _narrowed(0, place, ranks.first) for ranks, place in wanted if place not in ranks.found}
    known = _BITS
    while searches:
        prefixes: dict[str, set[int]] = defaultdict(set)
        for (ranks, _), (prefix, _) in searches.items():
            prefixes[ranks.column].add(prefix)
        counts = {(column, prefix): np.zeros(_DIGITS, np.int64) for column in prefixes for prefix in prefixes[column]}
        for counted in scores.map(_next_digits, prefixes, known, step="finding percentiles", columns=prefixes):
            for key, (digits, number) in counted.items():
                counts[key][digits] += number
        known += _BITS
        for (ranks, place), (prefix, rest) in list(searches.items()):
            searches[ranks, place] = _narrowed(prefix, rest, counts[ranks.column, prefix])
            if known == np.finfo(ranks.kind).bits:
                ranks.found[place] = _value(searches.pop((ranks, place))[0], ranks.kind)


def _narrowed(prefix: int, place: int, counts: np.ndarray) -> tuple[int, int]:
    """The prefix with the next digit of the key at `place`, and that key's place among those that begin so."""
    ends = np.cumsum(counts)
    digit = int(np.searchsorted(ends, place, "right"))
    return prefix << _BITS | digit, place - int(ends[digit] - counts[digit])


def _next_digits(
    part: PartScores, prefixes: Mapping[str, set[int]], known: int
) -> dict[tuple[str, int], tuple[np.ndarray, np.ndarray]]:
    found = {}
    for column, wanted in prefixes.items():
        keys = part.shared(_sorted_keys, column)["key"].to_numpy()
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
