"""What a set of bounds does to a dataset: the clips that it keeps, and the clips and seconds of each reason."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa

from curation.dataset.large_columns import ODD
from pipelines.catalog.scores.clip_ids import clip_numbers
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, reusable
from pipelines.catalog.scores.score_columns import over_blocks
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.trims import trims
from pipelines.catalog.verdicts.bounds import (
    Bound,
    remembered,
)
from pipelines.catalog.verdicts.holders import Reason, columns_read, held, keeps_of, masks
from pipelines.catalog.verdicts.reasons import reasons


@dataclass(frozen=True)
class Outcome:
    """What a set of bounds does, in clips and in microseconds, for every combination of reasons that occurs.

    masks (n,) uint64, clips (n,) int64, us (n,) int64, in ascending order of mask.
    """

    reasons: tuple[Reason, ...]
    masks: np.ndarray
    clips: np.ndarray
    us: np.ndarray

    def total(self, where: np.ndarray) -> tuple[int, float]:
        """(clips, seconds) of the combinations selected by `where`, bool (n,)."""
        return int(self.clips[where].sum()), int(self.us[where].sum()) / 1e6

    def has(self, of: Sequence[Reason]) -> np.ndarray:
        """Which combinations contain at least one of these reasons: bool (n,)."""
        return (self.masks & self.masks.dtype.type(sum({1 << reason.bit for reason in of}))) != 0

    @property
    def dropped(self) -> np.ndarray:
        return self.has([reason for reason in self.reasons if reason.drops])

    @property
    def kept(self) -> tuple[int, float]:
        """(clips, seconds) that no reason drops."""
        return self.total(~self.dropped)

    @property
    def all(self) -> tuple[int, float]:
        return self.total(np.ones(len(self.masks), bool))

    @property
    def steps(self) -> list[tuple[str, bool]]:
        """The steps of the funnel: (filter, unscored), in order. A filter's unscored clips are a step of their own."""
        return list(dict.fromkeys((reason.filter, reason.unscored) for reason in self.reasons if reason.drops))

    def of(self, step: tuple[str, bool]) -> list[Reason]:
        return [reason for reason in self.reasons if (reason.filter, reason.unscored) == step and reason.drops]


@dataclass(frozen=True)
class Marked:
    """A decision's mask for every clip of a part."""

    reasons: tuple[Reason, ...]
    masks: np.ndarray  # unsigned (clips,)
    keeps: np.ndarray  # bool (clips,): nothing drops the clip

    def has(self, reason: Reason) -> np.ndarray:
        """Which clips have this reason: bool (clips,)."""
        return (self.masks & self.masks.dtype.type(1 << reason.bit)) != 0


_DENSE_BITS = 16  # up to here every combination of reasons has a place in a table
_MASK_BITS = 64  # beyond, masks are Python's integers


def outcome(scores: Snapshot, bounds: Sequence[Bound]) -> Outcome:
    """Apply bounds to every clip."""
    return judge(scores, bounds).outcome


def outcome_of(scores: PartScores, found: Sequence[Reason], made: np.ndarray) -> Outcome:
    """The outcome of reasons whose masks are known."""
    return _counted(found, made, scores.durations_us)


def trims_of(scores: Snapshot, bounds: Sequence[Bound]) -> Outcome | None:
    """With `crop: auto`, return the outcome of the trimmed clips, whose seconds are those that they lose.

    A mask may occur once for each part.
    """
    if not any(bound.crop for bound in bounds):
        return None
    return remembered(scores, "trims", bounds, lambda: _trims(scores, reasons(scores, bounds)))


def _trims(scores: Snapshot, found: list[Reason]) -> Outcome:
    parts = list(scores.map(_part_trims, found, step="counting trims", columns=columns_read(found)))
    kinds = {"masks": object if len(found) > _MASK_BITS else np.uint64, "clips": np.int64, "us": np.int64}
    columns = (np.array([value for part in parts for value in part[name]], kind) for name, kind in kinds.items())
    return Outcome(tuple(found), *columns)


@reusable
def _part_trims(part: PartScores, found: Sequence[Reason]) -> dict[str, list[int]]:
    result = trims_in(part, found, masks(part, found))
    return {"masks": result.masks.tolist(), "clips": result.clips.tolist(), "us": result.us.tolist()}


def trims_in(part: PartScores, found: Sequence[Reason], made: np.ndarray) -> Outcome:
    """Return `trims_of` for one part, and for reasons whose masks are known."""
    rows, lost_ms = trims(part)
    return _counted(found, made[rows], 1000.0 * lost_ms)


def _counted(found: Sequence[Reason], made: np.ndarray, clip_us: np.ndarray) -> Outcome:
    """Add up the clips, and their microseconds, by mask."""
    if len(found) <= _DENSE_BITS:
        places = 1 << len(found)

        def count(block: slice) -> tuple[np.ndarray, np.ndarray]:
            return (
                np.bincount(made[block], minlength=places),
                np.bincount(made[block], weights=clip_us[block], minlength=places),
            )

        clips, us = np.zeros(places, np.int64), np.zeros(places, np.int64)
        for some, took in over_blocks(len(made), count):
            clips += some
            us += took.astype(np.int64)
        there = np.flatnonzero(clips)
        return Outcome(tuple(found), there.astype(np.uint64), clips[there], us[there])
    if made.dtype.hasobject:
        there, which = np.unique(made, return_inverse=True)
        return Outcome(tuple(found), there, np.bincount(which), np.bincount(which, clip_us).astype(np.int64))
    grouped = pa.table({"mask": made, "us": clip_us}).group_by("mask", use_threads=False)
    rows = grouped.aggregate([([], "count_all"), ("us", "sum")]).sort_by("mask")
    there, clips, us = (rows[name].to_numpy() for name in ("mask", "count_all", "us_sum"))
    return Outcome(tuple(found), there.astype(np.uint64), clips, us.astype(np.int64))


@dataclass(frozen=True)
class Judged:
    """What bounds say of all clips, added up over the parts.

    Attributes:
        failing: for each reason, how many clips fail its test, also where a manual choice or a gate overrides that.
    """

    outcome: Outcome
    kept: ClipSet
    digest: str
    failing: tuple[int, ...] = ()


def judge(scores: Snapshot, bounds: Sequence[Bound]) -> Judged:
    """Apply bounds part by part."""
    return remembered(scores, "judged", bounds, lambda: _judged(scores, reasons(scores, bounds)))


def _judged(scores: Snapshot, found: list[Reason]) -> Judged:
    clips, us, total, bits = Counter[int](), Counter[int](), 0, []
    failing = np.zeros(len(found), np.int64)
    for some in scores.map(judge_part, found, step="counting", columns=columns_read(found)):
        clips.update(dict(zip(some["masks"], some["clips"], strict=True)))
        us.update(dict(zip(some["masks"], some["us"], strict=True)))
        total += some["digest"]
        failing += np.array(some["failing"], np.int64)
        bits.append(some["kept"])
    there = sorted(clips)
    sums = (np.array([counts[mask] for mask in there], np.int64) for counts in (clips, us))
    result = Outcome(tuple(found), np.array(there, object if len(found) > _MASK_BITS else np.uint64), *sums)
    kept = ClipSet.joined(scores.part_starts, bits)
    return Judged(result, kept, f"{total % (1 << 64):016x}", tuple(failing.tolist()))


@reusable
def judge_part(part: PartScores, found: Sequence[Reason]) -> dict[str, Any]:
    """One part's contribution to `judge`."""
    made = masks(part, found)
    result = outcome_of(part, found, made)
    counts = {"masks": result.masks.tolist(), "clips": result.clips.tolist(), "us": result.us.tolist()}
    counts["failing"] = [len(clips) for clips in held(part, found)]
    return counts | {"digest": checksum(clip_numbers(part), made), "kept": np.packbits(keeps_of(found, made))}


def digest(scores: Snapshot, bounds: Sequence[Bound]) -> str:
    """What bounds say of every clip, in 16 digits: others once clips came, went, or were scored anew with another
    outcome; the same in whatever order and files the rows are."""
    return judge(scores, bounds).digest


def checksum(numbers: np.ndarray, made: np.ndarray) -> int:
    """Of pairs of a clip's number and a mask, in any order. Checksums add up, modulo 2**64."""
    if made.dtype.hasobject:
        made = made % (2**64 - 59)  # a prime, so that every bit counts

    def said(block: slice) -> int:
        mixed = numbers[block] + made[block].astype(np.uint64) * ODD
        mixed ^= mixed >> np.uint64(32)
        mixed *= ODD
        mixed ^= mixed >> np.uint64(29)
        return int(mixed.sum(dtype=np.uint64))

    return int(sum(over_blocks(len(numbers), said)))
