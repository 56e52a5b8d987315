"""Repeated frames: how much each frame changes, and from that which ones only repeat the one before."""

import math
from collections.abc import Iterable
from itertools import pairwise

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

_REPEAT = 0.15  # a repeated frame changes by less than this fraction of the motion before and after it
_HOLD = 4  # most repeats in a row (12 in 60 fps); a longer hold is a real pause
# Chosen on 14 web videos, by the method of tests/benchmarks/repair.py.
_TRIMMED = 0.75  # cost of a frame dropped at an end, against one inside
_CADENCE = 0.7  # weight of the other cycles in a frame's novelty
_DRIFT = 0.1  # cost of each output frame, beyond the first, that a frame is from its even place


def frame_changes(lumas: Iterable[np.ndarray]) -> np.ndarray:
    """Per frame, the mean squared difference from the one before; 0 for the first."""
    return np.array([0.0, *(np.square(after.astype(np.float32) - before).mean() for before, after in pairwise(lumas))])


def find_repeats(changes: np.ndarray) -> np.ndarray:
    """Per frame, whether it repeats the one before."""
    change = np.sqrt(changes[1:])
    if len(change) <= 2 * _HOLD:
        return np.zeros(len(changes), bool)
    nearby = sliding_window_view(np.pad(change, _HOLD, mode="reflect"), _HOLD).max(axis=1)
    return np.append(False, change < _REPEAT * np.minimum(nearby[: len(change)], nearby[_HOLD + 1 :]))


def _novelty(level: np.ndarray, reach: int) -> np.ndarray:
    """Per frame, from 0 for a repeat to 1: its change against the largest on either side.

    Where little moves, coding noise hides the repeats. They come in a cadence, so each frame is averaged with those at
    the same place of the cycles around it.
    """
    windows = np.lib.stride_tricks.sliding_window_view
    largest = windows(np.pad(level, reach, "reflect"), reach + 1).max(1)
    own = ((level + 0.04) / (np.minimum(largest[: len(level)], largest[reach:]) + 0.1))[1:]  # still: 0.4
    cycles = range(2, min(26, len(own) // 2))
    cycle = min(cycles, key=lambda lag: np.square(own[lag:] - own[:-lag]).mean() * (1 + lag / 25), default=len(own))
    around = windows(np.pad(own, 4 * cycle, constant_values=np.nan), 8 * cycle + 1)[:, ::cycle]
    mixed = (1 - _CADENCE) * own + _CADENCE * np.nanmean(around, axis=1)
    return np.append(0, np.minimum(mixed, 2 * own))  # a clear repeat needs no cadence


def frames_to_keep(change: np.ndarray, count: int) -> np.ndarray:
    """The `count` frames that differ most from their predecessors, each within two output frames of its even place.

    Without that constraint a still moment would lose all its frames, and the motion around it would keep its repeats.
    A dynamic program over the novelty of the dropped frames. Those at the ends cost less, so that a surplus frame is
    trimmed there and causes no jump.
    """
    total = len(change)
    reach = math.ceil(2 * total / count)
    passed = np.cumsum(_novelty(np.sqrt(change), reach))
    centres = np.arange(count) * total // count
    options = [np.arange(max(0, at - reach), min(total, at + reach + 1)) for at in centres.tolist()]
    best, came_from = _TRIMMED * passed[options[0]], []
    for before, now in pairwise(options):
        skipped = passed[now - 1, None] - passed[before]
        sums = np.where(before < now[:, None], best + skipped, np.inf)
        came_from.append(sums.argmin(1))
        best = sums.min(1) + _DRIFT * np.maximum(0, np.abs(now * count / total - len(came_from)) - 1)
    path = [int((best - _TRIMMED * passed[options[-1]]).argmin())]
    for step in reversed(came_from):
        path.append(int(step[path[-1]]))
    return np.array([frames[k] for frames, k in zip(options, reversed(path), strict=True)])
