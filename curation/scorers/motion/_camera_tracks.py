"""Camera motion from tracked corners.

Dense flow smears a moving subject over the plain background around it, and then a fixed camera seems to move. A corner
belongs to one or the other. One corner is tracked per grid cell, so that a detailed subject or a logo has no more votes
than its area, and the camera's motion is the similarity transform that most votes agree on.

Displacements are fractions of the frame's short side. Thresholds were chosen on the tuning part of
`python -m tests.benchmarks.camera`.
"""

import itertools
from typing import Any

import cv2
import numpy as np

from curation.scorers.motion.coarse_flow import check_frames, grey_frames

NAME = "corner_tracks"
SHORT_SIDE_PX = 128

_CELL_PX = 16
_WINDOW_PX = 11
_MIN_CORNER = 1e-4  # smaller eigenvalue of the gradients; below it are compression noise and straight edges
_ROUND_TRIP_PX = 1.0  # a track must lead back to its start
_TOLERANCE_PX, _PARALLAX = 0.3, 0.15  # a track agrees with a motion within this distance plus this fraction of it
_CENTRE_VOTE = 0.3  # subjects are near the centre, the background is at the edges
_MIN_SUPPORT = 0.06  # fraction of the votes below which the motion between two frames is unknown
_FIXED_BONUS = 1.5  # corners hardly ever stay in place by chance
_HYPOTHESES = np.random.default_rng(0).random((2, 96))

_STILL_SPEED = 0.005  # per second
_STATIC_RANGE = 0.04
_DOMINANT = 0.78  # fraction of the squared motion that one kind needs to name the clip
_WEIGHTS = (1, 1, 1.5, 1.5)  # a zoom or a rotation about a point off the centre shifts the frame too
_STRAIGHT = 0.9  # range over path length, below which a small motion is the sway of a hand
_WIDE_RANGE = 1.0


def tracked_label(frames: np.ndarray, times_s: np.ndarray) -> str:
    """One of `camera.LABELS` for frames at about 2 fps. Takes and raises what `CoarseMotion.score` does."""
    gaps_s = check_frames(frames, times_s)
    grey = grey_frames(frames, SHORT_SIDE_PX)
    return _label(np.array([_motion(*pair) for pair in itertools.pairwise(grey)]), gaps_s)


def _label(steps: np.ndarray, gaps_s: np.ndarray) -> str:
    known = ~np.isnan(steps[:, 0])
    if np.average(known, weights=gaps_s) < 0.4:
        return "complex"
    steps, gaps_s = steps[known] * _WEIGHTS, gaps_s[known]
    moving = np.average(np.linalg.norm(steps, axis=1) > _STILL_SPEED * gaps_s, weights=gaps_s)
    ranges = np.ptp(np.cumsum(np.vstack([np.zeros(4), steps]), axis=0), axis=0)
    if moving < 0.25 or np.linalg.norm(ranges) < _STATIC_RANGE:
        return "static"
    energy = ranges**2
    kind = int(energy.argmax())
    path = np.linalg.norm(steps, axis=1).sum()
    turns = np.count_nonzero(np.diff(steps[:, kind] > 0))
    there_and_back = turns == 1 and 2 * ranges[kind] >= 0.9 * path
    deliberate = there_and_back or ranges[kind] >= min(_WIDE_RANGE, _STRAIGHT * path)
    if deliberate and energy[kind] >= _DOMINANT * energy.sum():
        return ("horizontal", "vertical", "zooming", "rotating")[kind]
    return "complex"


def _motion(before: np.ndarray, after: np.ndarray) -> np.ndarray:
    """(4,) displacement by horizontal shift, vertical shift, zoom and rotation; NaN where the frames do not match."""
    height, width = before.shape
    corners = _corners(before)
    if len(corners) < 4:  # nothing to see, so nothing moves
        return np.zeros(4)
    ends, tracked = _track(before, after, corners)
    if tracked.sum() < 4:
        return np.full(4, np.nan)
    # As complex numbers, a similarity moves z by shift + factor * z.
    z = (corners - (width / 2, height / 2)) @ (1, 1j)
    votes = _CENTRE_VOTE + (2 * z.real / width) ** 2 + (2 * z.imag / height) ** 2
    z, moved, votes = z[tracked], (ends - corners)[tracked] @ (1, 1j), votes[tracked] / votes.sum()
    one, other = (_HYPOTHESES * len(z)).astype(int)
    factors = (moved[one] - moved[other]) / np.where(one == other, 1, z[one] - z[other])
    expected = np.vstack([np.zeros_like(z), moved[one, None] + factors[:, None] * (z - z[one, None])])
    tolerance = _TOLERANCE_PX + _PARALLAX * np.abs(moved)
    agreement = votes * np.maximum(0, 1 - (np.abs(expected - moved) / tolerance) ** 2)
    agreement[0] *= _FIXED_BONUS
    best = agreement[agreement.sum(1).argmax()]
    if best.sum() < _MIN_SUPPORT or np.count_nonzero(best) < 4:
        return np.full(4, np.nan)
    factor, shift = np.polyfit(z, moved, 1, w=np.sqrt(best) / tolerance)
    factor *= np.hypot(width, height) / np.sqrt(12)  # root mean square distance from the centre
    return np.array([shift.real, shift.imag, factor.real, factor.imag]) / min(height, width)


def _corners(grey: np.ndarray) -> np.ndarray:
    """(N, 2) x and y of the strongest corner of each cell that has one."""
    rows, columns = (side // _CELL_PX for side in grey.shape)
    top, left = (side % _CELL_PX // 2 for side in grey.shape)
    strength = cv2.cornerMinEigenVal(grey, 5)[top : top + rows * _CELL_PX, left : left + columns * _CELL_PX]
    cells = strength.reshape(rows, _CELL_PX, columns, _CELL_PX).swapaxes(1, 2).reshape(rows, columns, -1)
    row, column = np.nonzero(cells.max(2) > _MIN_CORNER)
    y, x = np.divmod(cells.argmax(2)[row, column], _CELL_PX)
    return np.stack([left + column * _CELL_PX + x, top + row * _CELL_PX + y], 1).astype(np.float32)


def _track(before: np.ndarray, after: np.ndarray, corners: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Where the corners are in the next frame (Lucas-Kanade), and which of them were found there."""
    options: dict[str, Any] = {
        "winSize": (_WINDOW_PX, _WINDOW_PX),
        "criteria": (3, 10, 0.03),
        "minEigThreshold": 1e-5,
        "nextPts": None,
    }
    ends, tracked = corners.copy(), np.zeros(len(corners), bool)
    # Coarse levels find fast motion, but let a subject drag the background along: try without them too.
    for levels in (3, 0):
        lost = np.flatnonzero(~tracked)
        if len(lost):
            ends[lost], there, _ = cv2.calcOpticalFlowPyrLK(before, after, corners[lost], maxLevel=levels, **options)
            back, here, _ = cv2.calcOpticalFlowPyrLK(after, before, ends[lost], maxLevel=levels, **options)
            near = np.linalg.norm(back - corners[lost], axis=1) < _ROUND_TRIP_PX
            if not levels:
                near &= np.linalg.norm(ends[lost] - corners[lost], axis=1) < _TOLERANCE_PX
            tracked[lost] = near & (there & here)[:, 0].astype(bool)
    return ends, tracked
