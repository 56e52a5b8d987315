"""Exact answers for 64-bit integers, such as the ids of posts, which float64 rounds from 2**53 on.

Numeric columns are held as floats. Rounding keeps their order, so the stored integers are read only to tell apart
values that have become equal.
"""

from collections import Counter
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.lists.numbers import is_large_integer
from curation.rules.columns import has_integers
from pipelines.catalog.scores.by_part import clips_where
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot

_INT64 = np.iinfo(np.int64)


def needs_integers(score: Any, bound: float) -> bool:
    """Return whether a threshold must be compared with the stored integers. One that is written as a float need not."""
    return has_integers(score) and is_large_integer(bound)


def stored_integers(part: PartScores, column: str) -> pa.ChunkedArray:
    """Return a column as it is stored, with nulls."""
    return part.stored([column]).column(0)


def clips_beyond(scores: Snapshot, column: str, side: str, bound: int) -> ClipSet:
    """Return the clips whose value is `below` or `above` the bound."""
    return clips_where(scores, _is_beyond, column, side, bound, step=f"comparing {column}")


def _is_beyond(part: PartScores, column: str, side: str, bound: int) -> np.ndarray:
    values = stored_integers(part, column)
    compare = np.less if side == "below" else np.greater
    if not _INT64.min <= bound <= _INT64.max:
        return np.asarray(values.is_valid(), bool) & ((bound > 0) == (side == "below"))
    return np.asarray(compare(np.asarray(values.fill_null(bound)), np.int64(bound)))


def integer_at(scores: Snapshot, column: str, place: int, rounded: float, within: ClipSet | None) -> int:
    """Return the value at a place in ascending order, given the float that it rounds to."""
    equal = Counter[int]()
    for lower, counts in scores.map(_around, column, rounded, within, step="finding percentiles", columns=[column]):
        place -= lower
        equal.update(counts)
    for value in sorted(equal):
        place -= equal[value]
        if place < 0:
            break
    return value


def _around(part: PartScores, column: str, rounded: float, within: ClipSet | None) -> tuple[int, dict[int, int]]:
    """Count the clips below a float, and those with each integer that rounds to it."""
    floats = part.column(column)
    counted = np.ones(part.clips, bool) if within is None else within.where
    counts = pc.value_counts(stored_integers(part, column).filter(counted & (floats == rounded))).to_pylist()
    return int(np.count_nonzero(counted & (floats < rounded))), {each["values"]: each["counts"] for each in counts}


def rounding_errors(part: PartScores, column: str | None) -> np.ndarray:
    """Return what each value has beyond its float. It orders the clips whose floats are equal."""
    if column is None or not has_integers(part.by_name.get(column)):
        return np.zeros(part.clips, np.int16)
    values = np.asarray(stored_integers(part, column).fill_null(0))
    # Both halves are exact as floats, and so is the small difference.
    high, low = (values >> 32).astype(np.float64) * 2**32, values & 0xFFFFFFFF
    return np.asarray(high - values.astype(np.float64) + low, np.int16)
