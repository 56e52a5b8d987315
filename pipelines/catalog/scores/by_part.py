"""Queries that ask each part of a snapshot, and add up the answers: sets of clips, and counts of texts."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import numpy as np

from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, reusable
from pipelines.catalog.scores.score_columns import (
    value_counts,
)
from pipelines.catalog.scores.snapshot import Snapshot


def clips_where(
    scores: Snapshot, function: Callable[..., np.ndarray], *arguments: Any, step: str, columns: Iterable[str] = ()
) -> ClipSet:
    """The clips for which `function(part, *arguments)`, bool (clips,), is true. The rules of `reusable` apply."""
    return ClipSet.joined(scores.part_starts, scores.map(_bits, function, *arguments, step=step, columns=columns))


@reusable
def _bits(part: PartScores, function: Callable[..., np.ndarray], *arguments: Any) -> np.ndarray:
    return _packed(part, function, *arguments)


def as_set(scores: Snapshot, clips: ClipSet | np.ndarray) -> ClipSet:
    """Return clips as a set, also if they are given as places, or as a boolean for each clip."""
    if isinstance(clips, ClipSet):
        return clips
    return ClipSet.of(clips) if clips.dtype == bool else ClipSet.at(scores.clips, [clips.astype(np.int64)])


def select_clips(
    scores: Snapshot, function: Callable[..., np.ndarray], *arguments: Any, step: str, columns: Iterable[str] = ()
) -> ClipSet:
    """Return what `clips_where` does, for a query that is too rarely repeated to keep its result."""
    bits = scores.map(_packed, function, *arguments, step=step, columns=columns)
    return ClipSet.joined(scores.part_starts, bits)


def _packed(part: PartScores, function: Callable[..., np.ndarray], *arguments: Any) -> np.ndarray:
    return np.packbits(function(part, *arguments))


def tallies(scores: Snapshot, names: Sequence[str]) -> dict[str, Counter[str]]:
    """For each of these text columns, how many clips have each value."""
    found = {name: Counter[str]() for name in names}
    for counted in scores.map(_tallies, tuple(names), step="counting models and errors"):
        for name, counts in counted.items():
            found[name].update(counts)
    return found


@reusable
def _tallies(part: PartScores, names: Sequence[str]) -> dict[str, dict[str, int]]:
    table = part.stored(names)
    return {name: value_counts(table[name]) for name in names}
