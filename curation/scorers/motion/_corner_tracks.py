"""Corners that are followed through consecutive frames, by Lucas-Kanade.

Dense flow smears a moving subject over the plain background around it, and then a fixed camera seems to move. A corner
belongs to one or the other. One corner is tracked per grid cell, so that a detailed subject or a logo has no more votes
than its area. The constants were chosen on the tuning part of tests/benchmarks/scores/subject_motion.py.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np

MIN_TRACKS = 4
PATCH = (8, 8)
"""The pixels around a corner that are followed. OpenCV is much faster at a multiple of 8."""
ZERO_LEVEL = 128
"""The gray level of no detail."""

_LIGHT = (15, 15)  # what is smoother than this is light, not detail
_CELLS = 96
_EDGE_PX = 2
_MIN_CORNER = 5e-5  # smaller eigenvalue of the gradients; below it are compression noise and straight edges
_LEVELS = 3  # of the pyramid; with two, a fast pan is lost
_SLOW_LEVELS, _SLOW_PX = 1, 2.5  # so few are enough after a step in which nothing has moved farther
_ITERATIONS = (cv2.TERM_CRITERIA_COUNT | cv2.TERM_CRITERIA_EPS, 5, 0.03)
_MISMATCH_LEVELS = 3  # by which a patch may change from frame to frame, beyond its own contrast
_ROUND_TRIP_PX = 0.6
_MIN_LEFT = 0.4  # fraction of the corners below which the tracks end
_QUIET = 0.2  # quantile of the patches, whose change is only noise


@dataclass(frozen=True)
class Tracks:
    """Where N corners of a frame are in it and in K later ones.

    Attributes:
        places: (K + 1, N) complex pixels, x + iy; NaN from where a corner was lost.
        is_whole: (N,) whether a corner lasts to the last frame, and leads back from there to its start.
        textured: the fraction of the cells that have a corner.
        noise: the gray levels by which a patch changes although nothing happens to it.
    """

    places: np.ndarray
    is_whole: np.ndarray
    textured: float
    noise: float = 0.0


def detail(frame: np.ndarray) -> np.ndarray:
    """Return a gray frame as `track` takes it: without its light."""
    return cv2.addWeighted(frame, 1, cv2.blur(frame, _LIGHT), -1, ZERO_LEVEL)


def track(frames: Sequence[np.ndarray]) -> Tracks:
    """Follow the corners of the first frame, to the last frame or until most are lost."""
    corners, textured = _corners(frames[0])
    places = np.full((len(frames), *corners.shape), np.nan, np.float32)
    places[0], is_whole = corners, np.zeros(len(corners), bool)
    if len(corners) < MIN_TRACKS:
        return Tracks(_as_complex(places), is_whole, textured)
    columns, rows = corners.astype(int).T
    contrasts = cv2.blur(cv2.absdiff(frames[0], cv2.blur(frames[0], PATCH)), PATCH)[rows, columns]
    most_mismatch = contrasts + np.float32(_MISMATCH_LEVELS)
    left, noise, levels = np.arange(len(corners)), 0.0, _LEVELS
    for last in range(1, len(frames)):
        starts = places[last - 1, left]
        ends, mismatch = _follow(frames[last - 1], frames[last], starts, starts.copy(), levels)
        if last == 1:
            noise = float(np.sort(mismatch)[int(_QUIET * len(mismatch))])
        is_found = mismatch < most_mismatch[left]
        left = left[is_found]
        places[last, left] = ends[is_found]
        if len(left) < max(MIN_TRACKS, _MIN_LEFT * len(corners)):
            break
        levels = _SLOW_LEVELS if np.abs(ends - starts)[is_found].max() < _SLOW_PX else _LEVELS
    if len(left):
        back, mismatch = _follow(frames[last], frames[0], places[last, left], corners[left], levels=0)
        is_whole[left] = np.isfinite(mismatch) & (np.hypot(*(back - corners[left]).T) < _ROUND_TRIP_PX)
    return Tracks(_as_complex(places[: last + 1]), is_whole, textured, noise)


def _follow(
    before: np.ndarray, after: np.ndarray, starts: np.ndarray, guesses: np.ndarray, levels: int
) -> tuple[np.ndarray, np.ndarray]:
    """Return where (N, 2) places are in another frame, and how much their patches differ; infinite if lost."""
    ends, is_found, mismatch = cv2.calcOpticalFlowPyrLK(
        before, after, starts, guesses, winSize=PATCH, maxLevel=levels, criteria=_ITERATIONS,
        flags=cv2.OPTFLOW_USE_INITIAL_FLOW, minEigThreshold=1e-5,
    )  # fmt: skip
    return ends, np.where(is_found[:, 0], mismatch[:, 0], np.inf)


def _corners(frame: np.ndarray) -> tuple[np.ndarray, float]:
    """Return (N, 2) x and y of the strongest corner of each cell that has one, and the fraction of those cells."""
    cell_px = min(*frame.shape, max(_EDGE_PX, round(math.sqrt(frame.size / _CELLS))))
    rows, columns = (side // cell_px for side in frame.shape)
    top, left = (side % cell_px // 2 for side in frame.shape)
    strength = cv2.cornerMinEigenVal(frame, 3)
    strength[:_EDGE_PX] = strength[-_EDGE_PX:] = strength[:, :_EDGE_PX] = strength[:, -_EDGE_PX:] = 0
    strength = strength[top : top + rows * cell_px, left : left + columns * cell_px]
    cells = strength.reshape(rows, cell_px, columns, cell_px).swapaxes(1, 2).reshape(rows, columns, -1)
    row, column = np.nonzero(cells.max(2) > _MIN_CORNER)
    y, x = np.divmod(cells.argmax(2)[row, column], cell_px)
    corners = np.stack([left + column * cell_px + x, top + row * cell_px + y], 1).astype(np.float32)
    return corners, len(corners) / (rows * columns)


def _as_complex(places: np.ndarray) -> np.ndarray:
    return places.view(np.complex64)[..., 0]
