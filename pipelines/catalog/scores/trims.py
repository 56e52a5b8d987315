"""The time that `crop: auto` trims off clips. Whole milliseconds add up to the same in any parts and order."""

from collections.abc import Mapping
from typing import Any

import numpy as np

from pipelines.catalog.scores.by_part import as_set
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, lasting
from pipelines.catalog.scores.snapshot import Snapshot


@lasting
def trims(part: PartScores) -> tuple[np.ndarray, np.ndarray]:
    """Return the rows of the clips that `crop: auto` trims, and the milliseconds that each loses."""
    whole, left = (part.column(part.score(name).name) for name in ("duration_s", "duration_s.cropped"))
    lost_ms = np.asarray(np.round(1000 * np.nan_to_num(whole - left)), np.int32)
    rows = np.flatnonzero(lost_ms).astype(np.int32)
    return rows, lost_ms[rows]


def trimmed_ms(part: PartScores) -> np.ndarray:
    """Return what each clip loses by `crop: auto`: int32 (clips,)."""
    rows, lost_ms = trims(part)
    found = np.zeros(part.clips, np.int32)
    found[rows] = lost_ms
    return found


def delivered_us(part: PartScores, is_trimmed: bool) -> np.ndarray:
    """Return each clip's duration as it is delivered, in microseconds. `is_trimmed` is true with `crop: auto`."""
    return part.durations_us - 1000.0 * trimmed_ms(part) if is_trimmed else part.durations_us


def recorded_yield_s(decision: Mapping[str, Any]) -> float:
    """Return the seconds that a saved decision delivers. Its `seconds` are those of the untrimmed clips."""
    return max(0.0, float(decision["seconds"]["kept"] - decision.get("trimmed_s", 0.0)))


def delivered_s(scores: Snapshot, places: ClipSet | np.ndarray, crop_limit: float | None) -> float:
    """Return the duration of these clips, as delivered. `crop_limit` is None without `crop: auto`."""
    clips = as_set(scores, places)
    return sum(scores.map(_delivered_us, clips, crop_limit is not None, step="adding durations", only=clips)) / 1e6


def _delivered_us(part: PartScores, clips: ClipSet, is_trimmed: bool) -> int:
    us = int((part.durations_us * clips.where).sum())  # whole numbers below 2**53 add up exactly
    if not is_trimmed:
        return us
    rows, lost_ms = trims(part)
    return us - 1000 * int(lost_ms[clips.has(rows)].sum())
