"""What tracked corners say about the camera between two frames.

Dense flow smears a moving subject over the plain background around it, and then a fixed camera seems to move. A corner
belongs to one or the other. One corner is tracked per grid cell, so that a detailed subject or a logo has no more votes
than its area, and the camera's motion is the similarity transform that most votes agree on.

Displacements are fractions of the frame's short side.
"""

from typing import Any, NamedTuple

import cv2
import numpy as np

SHORT_SIDE_PX = 128

_CELL_PX = 16
_WINDOW_PX = 11
_MIN_CORNER = 1e-4  # smaller eigenvalue of the gradients; below it are compression noise and straight edges
_ROUND_TRIP_PX = 1.0  # a track must lead back to its start
_TOLERANCE_PX, _PARALLAX = 0.3, 0.15  # a track agrees with a motion within this distance plus this fraction of it
_LOOSE = 3.0  # tolerances within which a track may belong to the scene at another depth
_CENTRE_VOTE = 0.3  # subjects are near the centre, the background is at the edges
_MIN_TRACKS = 4
_MIN_SUPPORT = 0.06  # fraction of the votes below which the motion between two frames is unknown
_FIXED_BONUS = 1.5  # corners hardly ever stay in place by chance
_HYPOTHESES = np.random.default_rng(0).random((2, 64))


class Step(NamedTuple):
    """The motion from one frame to the next. What could not be measured is NaN.

    Attributes:
        camera: (4,) displacement by horizontal shift, vertical shift, zoom and rotation that most corners agree on.
        gradient: (4,) du/dx, dv/dy, du/dy and dv/dx of the scene, which tell travel over the ground from a pan.
        votes: (5,) fractions of the frame that have corners; of those, that were tracked, that stay in place, and that
            agree with `camera` and with the commonest motion among those that move.
    """

    camera: np.ndarray
    gradient: np.ndarray
    votes: np.ndarray


def step_between(before: np.ndarray, after: np.ndarray) -> Step:
    """Of two grey frames with a short side of at most `SHORT_SIDE_PX`."""
    height, width = before.shape
    corners, unknown = _corners(before), np.full(4, np.nan)
    textured = len(corners) * _CELL_PX**2 / before.size
    if len(corners) < _MIN_TRACKS:  # nothing to see, so nothing moves
        return Step(np.zeros(4), np.zeros(4), np.array([textured, 1, 1, 1, 0]))
    ends, tracked = _track(before, after, corners)
    if tracked.sum() < _MIN_TRACKS:
        return Step(unknown, unknown, np.array([textured, 0, 0, 0, 0]))
    # As complex numbers, a similarity moves z by shift + factor * z. z is scaled to a root mean square of 1.
    z = (corners - (width / 2, height / 2)) @ (1, 1j)
    votes = _CENTRE_VOTE + (2 * z.real / width) ** 2 + (2 * z.imag / height) ** 2
    z, votes = z[tracked] / (np.hypot(width, height) / np.sqrt(12)), votes[tracked] / votes.sum()
    moved = (ends - corners)[tracked] @ (1, 1j)
    tolerance = _TOLERANCE_PX + _PARALLAX * np.abs(moved)
    errors = _errors(z, moved) / tolerance**2
    agreement = votes * np.maximum(0, 1 - errors)
    is_fixed = errors[0] < 1
    support, moving_support = agreement.sum(1), agreement @ ~is_fixed
    support[0] *= _FIXED_BONUS
    best = support.argmax()
    is_known = support[best] >= _MIN_SUPPORT
    camera = _similarity(z, moved, agreement[best] / tolerance**2) if is_known else unknown
    gradient = _gradient(z, moved, votes * (errors[best] < _LOOSE**2)) if is_known else unknown
    fractions = [textured, votes.sum(), votes @ is_fixed, agreement[best].sum(), moving_support.max()]
    side = min(height, width)
    return Step(camera / side, gradient / side, np.array(fractions))


def _errors(z: np.ndarray, moved: np.ndarray) -> np.ndarray:
    """(hypotheses, tracks) squared distances from no motion, and from similarities through two random tracks each."""
    one, other = (_HYPOTHESES * len(z)).astype(int)
    factors = (moved[one] - moved[other]) / np.where(one == other, 1, z[one] - z[other])
    off = np.vstack([np.zeros_like(z), moved[one, None] + factors[:, None] * (z - z[one, None])]) - moved
    squared: np.ndarray = off.real**2 + off.imag**2
    return squared


def _similarity(z: np.ndarray, moved: np.ndarray, weights: np.ndarray) -> np.ndarray:
    """(4,) by weighted least squares."""
    if np.count_nonzero(weights) < _MIN_TRACKS:
        return np.full(4, np.nan)
    weights = weights / weights.sum()
    centre, mean = weights @ z, weights @ moved
    factor = weights @ ((z - centre).conj() * moved) / (weights @ np.abs(z - centre) ** 2)
    shift = mean - factor * centre
    return np.array([shift.real, shift.imag, factor.real, factor.imag])


def _gradient(z: np.ndarray, moved: np.ndarray, weights: np.ndarray) -> np.ndarray:
    """(4,) of an affine fit; damped, so that tracks along a line give a finite one."""
    weights = weights / weights.sum()
    centred = z - weights @ z
    places = np.stack([centred.real, centred.imag])
    along_x, along_y = np.linalg.solve(places * weights @ places.T + 0.01 * np.eye(2), places * weights @ moved)
    return np.array([along_x.real, along_y.imag, along_y.real, along_x.imag])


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
