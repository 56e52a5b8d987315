"""A few clips to look at: some with a verdict, or those next to a threshold.

Files hold random videos, so the examples of a large dataset come from as few parts as have enough of them. Reading a
row costs about as much as reading all rows around it.
"""

from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import NamedTuple

import numpy as np

from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, score_of
from pipelines.catalog.scores.score_columns import scattered
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.holders import Reason, columns_read, holders_of_any
from pipelines.catalog.verdicts.outcome import Outcome

_LEAST_CLIPS = 200_000  # that are looked at; a smaller dataset is looked at whole
_POOL = 2000  # the first clips of a part that examples are drawn from: they lie in few row groups
_STEP = "choosing examples"
_COMPARE = {"<": np.less, "<=": np.less_equal, ">": np.greater, ">=": np.greater_equal}


class Beside(NamedTuple):
    """The values of a column on one side of a threshold. `sign` is one of `<`, `<=`, `>` and `>=`."""

    column: str
    sign: str
    threshold: float


def some_of(scores: Snapshot, clips: ClipSet, most: int) -> list[int]:
    """Return the places of up to `most` of these clips: always the same ones, and asking for more gives those too."""
    found: list[list[int]] = []
    for parts in _rounds(scores):
        for rows in parts:
            found.append([rows.start + row for row in scattered(clips.of_part(rows).places(0, _POOL), most)])
        if sum(map(len, found)) >= most:
            break
    return _in_turn(found)[:most]


def with_reasons(scores: Snapshot, result: Outcome, groups: Sequence[Sequence[Reason]], most: int) -> list[list[int]]:
    """Return for each group of an outcome's reasons the places of up to `most` clips that have one of them."""
    wanted = [min(most, result.total(result.has(group))[0]) for group in groups]
    asked = (list(result.reasons), [{reason.bit for reason in group} for group in groups], most)
    by_group: list[list[list[int]]] = [[] for _ in groups]
    for parts in _rounds(scores):
        if all(sum(map(len, each)) >= count for each, count in zip(by_group, wanted, strict=True)):
            break
        only = _first_clips(scores, parts)
        for some in scores.map(_with_reasons, *asked, step=_STEP, columns=columns_read(result.reasons), only=only):
            for places, more in zip(by_group, some, strict=True):
                places.append(more)
    return [_in_turn(each)[:most] for each in by_group]


def _with_reasons(part: PartScores, found: Sequence[Reason], groups: Sequence[set[int]], most: int) -> list[list[int]]:
    rows = (scattered(holders_of_any(part, found, bits).places(0, _POOL), most) for bits in groups)
    return [[part.start + row for row in some] for some in rows]


def nearest(scores: Snapshot, sides: Sequence[Beside], most: int) -> list[list[int]]:
    """Return for each side the places of up to `most` clips that are next to its threshold, the nearest first."""
    ends = [(side.column, rank) for side in sides for rank in _end_ranks(scores, side.column)]
    scores.find_ranks(ends)
    lacking = [number for number, side in enumerate(sides) if _has_clips(scores, side)]
    found: list[list[tuple[float, int]]] = [[] for _ in sides]
    for parts in _rounds(scores):
        if not lacking:
            break
        asked, only = [sides[number] for number in lacking], _first_clips(scores, parts)
        for some in scores.map(_nearest, asked, most, step=_STEP, columns=[each.column for each in asked], only=only):
            for number, more in zip(lacking, some, strict=True):
                found[number] += more
        lacking = [number for number in lacking if len(found[number]) < most]
    return [[place for _, place in sorted(some)[:most]] for some in found]


def _end_ranks(scores: Snapshot, column: str) -> list[int]:
    count = scores.ranked(column).count
    return [0, count - 1] if count else []


def _has_clips(scores: Snapshot, side: Beside) -> bool:
    """An empty side would else be searched for in every part."""
    values = scores.ranked(side.column)
    ends = np.array([values.at(rank) for rank in _end_ranks(scores, side.column)], values.kind)
    return bool(_COMPARE[side.sign](ends, side.threshold).any())


def _nearest(part: PartScores, sides: Sequence[Beside], most: int) -> list[list[tuple[float, int]]]:
    """Return for each side pairs of a number that is lowest for the nearest clip, and a place."""
    part.read_ahead(score_of(part.by_name, side.column) for side in sides)
    found = []
    for side in sides:
        values = part.column(side.column)
        rows = np.flatnonzero(_COMPARE[side.sign](values, side.threshold))
        keys = -values[rows] if side.sign.startswith("<") else values[rows]
        near = np.flatnonzero(keys <= (np.partition(keys, most)[most] if len(keys) > most else np.inf))
        near = near[np.argsort(keys[near], kind="stable")[:most]]
        found.append(list(zip(keys[near].tolist(), (part.start + rows[near]).tolist(), strict=True)))
    return found


def _rounds(scores: Snapshot) -> Iterator[list[slice]]:
    """Yield the rows of all parts, scattered over the dataset. Each round has twice the clips of the one before."""
    parts = [rows for rows in scores.part_rows() if rows.stop > rows.start]
    group, least = list[slice](), _LEAST_CLIPS
    for number in scattered(np.arange(len(parts)), len(parts)):
        group.append(parts[number])
        if sum(rows.stop - rows.start for rows in group) >= least:
            yield group
            group, least = [], 2 * least
    if group:
        yield group


def _first_clips(scores: Snapshot, parts: Sequence[slice]) -> ClipSet:
    return ClipSet.at(scores.clips, [np.array([rows.start for rows in parts])])


def _in_turn(lists: Sequence[list[int]]) -> list[int]:
    return [place for places in zip_longest(*lists) for place in places if place is not None]
