"""Flaws in time, which would train a model on wrong motion: frames that are shown again, and flicker."""

from typing import NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.flaws.ranges import Flaw, runs_of

# ----------------------------------------------------------------------------------------------------------------------
# Flicker of the whole image, and the rolling bands of LED light.
#
# Both brighten and darken all pixels of a row (or, in a turned video, of a column) together, again and again. Motion
# changes them differently, and a fade or a flash only once. The constants were chosen on the tuning part of
# tests/benchmarks/clean_clips/time_flaws.py.

MAX_FLICKER = 0.3
"""More is trimmed off. The preset `clean` drops a clip that still has more."""

_LINES, _CELLS = 32, 8  # a line's cells are long, so that what moves along it changes them little
_BLACK = 16  # gray levels that are added, so that noise in the dark is no large ratio
_SPREAD = 1.2  # times the interquartile range of a line's changes: so much of their median can be motion
_FULL_SPEED = 0.2  # change of log brightness in a second; a faster one counts no more, so a flash counts little
_WINDOW_S, _SHORTEST_S = 2.0, 0.9


def flicker(run: NDArray[np.uint8], rate_fps: float) -> NDArray[np.float32]:
    """Return for each frame how much of the two seconds around it the brightness swings, from 0 to 1."""
    window = min(round(_WINDOW_S * rate_fps), len(run) - 1)
    if window < max(2, _SHORTEST_S * rate_fps):
        return np.zeros(len(run), np.float32)
    small = np.stack([cv2.resize(frame, (_LINES, _LINES), interpolation=cv2.INTER_AREA) for frame in run])
    swings = np.maximum(_swings(small, rate_fps, window), _swings(small.mT, rate_fps, window))
    return np.pad(swings, (window // 2, window - window // 2), "edge").astype(np.float32)


def _swings(frames: NDArray[np.uint8], rate_fps: float, window: int) -> NDArray[np.floating]:
    """Return for each window how much the median row both brightens and darkens."""
    cells = frames.reshape(len(frames), _LINES, _CELLS, -1).mean(axis=-1, dtype=np.float32)
    speeds = np.sort(np.diff(np.log(cells + _BLACK), axis=0)) * rate_fps
    median = (speeds[..., _CELLS // 2 - 1] + speeds[..., _CELLS // 2]) / 2
    spread = speeds[..., -1 - _CELLS // 4] - speeds[..., _CELLS // 4]
    shared = np.clip((np.abs(median) - _SPREAD * spread) / _FULL_SPEED, 0, 1)
    sums = np.cumsum(np.pad([shared * (median > 0), shared * (median < 0)], ((0, 0), (1, 0), (0, 0))), axis=1)
    both_ways = (sums[:, window:] - sums[:, :-window]).min(axis=0)
    return np.asarray(2 * np.median(both_ways, axis=1) / window)


# ----------------------------------------------------------------------------------------------------------------------

_FADING_FLICKER = 0.3  # of the threshold: motion hides flicker in part, so beside certain flicker, less counts too


class TimeFlaws(NamedTuple):
    """The frames to trim off a clip, and its scores as it is."""

    flawed: list[Flaw]
    replayed: float
    flicker: float


def time_flaws(run: NDArray[np.uint8], rate_fps: float) -> TimeFlaws:
    """Find the replayed and flickering frames among a clip's consecutive frames."""
    from curation.scorers.flaws.replays import replays

    swings = flicker(run, rate_fps)
    suspect = runs_of(swings > _FADING_FLICKER * MAX_FLICKER)
    flickering = [Flaw(each, "flicker") for each in suspect if swings[each.start : each.stop].max() > MAX_FLICKER]
    # Regular flicker over a calm scene repeats its frames too, which is no second flaw.
    lit = {frame for flaw in flickering for frame in flaw.frames}
    replayed = [flaw for flaw in replays(run, rate_fps) if not lit.issuperset(flaw.frames)]
    frames = {frame for flaw in replayed for frame in flaw.frames}
    return TimeFlaws([*replayed, *flickering], len(frames) / len(run), float(swings.max()))
