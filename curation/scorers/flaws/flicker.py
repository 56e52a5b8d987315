"""Flicker of the whole image, and the rolling bands of LED light.

Both brighten and darken all pixels of a row (or, in a turned video, of a column) together, again and again. Motion
changes them differently, and a fade or a flash only once. The constants were chosen on the tuning part of
tests/benchmarks/clean_clips/time_flaws.py.
"""

import cv2
import numpy as np
from numpy.typing import NDArray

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
