"""What tracked corners say about the camera and the subject, in up to half a second.

The background is the corners that one similarity transform explains along their whole tracks, and that are spread most
widely over the frame. It gives the camera's motion. What moves against it is the subject.

Displacements are fractions of the frame's short side. The constants were chosen on the tuning parts of `subject_motion`
and `camera` in tests/benchmarks/scores.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import cv2
import numpy as np

# ----------------------------------------------------------------------------------------------------------------------
# Corners that are followed through consecutive frames, by Lucas-Kanade.
#
# Dense flow smears a moving subject over the plain background around it, and then a fixed camera seems to move. A
# corner belongs to one or the other. One corner is tracked per grid cell, so that a detailed subject or a logo has no
# more votes than its area. The constants were chosen on the tuning part of tests/benchmarks/scores/subject_motion.py.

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


# ----------------------------------------------------------------------------------------------------------------------

_TOLERANCE_PX, _PARALLAX = 0.2, 0.15  # a track agrees with a motion within this distance plus this fraction of it
_LOOSE = 3.0  # tolerances within which a track may belong to the scene at another depth
_COMPARED = 3  # frames in which the tracks are compared with each motion
_HYPOTHESES = np.random.default_rng(0).random((2, 48))
_CENTRE_VOTE = 0.3  # subjects are near the centre, the background is at the edges
_REGION_COLUMNS, _REGION_ROWS = 4, 3
_FIXED_BONUS = 2.0  # corners hardly ever stay in place by chance
_MIN_SUPPORT = 0.06  # fraction of the votes below which the camera's motion is unknown
_PLAIN = 0.75  # a frame has a plain background if a smaller fraction of it has corners
_MIN_AREA = 0.07  # fraction of the frame; before a plain background, less is a subject
_MIN_EXTENT = 0.7  # standard deviation of the tracks' places over the whole frame's; less may be a subject

_SUBJECT_TRACKS = 5  # the fastest ones, which are a twentieth of the frame
_MIN_STEPS = 2  # a corner that is lost sooner may have been mistaken
_OVER_NOISE, _CHANGED_LEVELS = 2.0, 1.0  # a subject's patch changes by so many times the noise, plus these levels


class Stretch(NamedTuple):
    """The motion through K + 1 frames. What could not be measured is NaN.

    Attributes:
        camera: (K, 4) the background's displacement in each step by horizontal and vertical shift, zoom and rotation.
        gradient: (4,) its du/dx, dv/dy, du/dy and dv/dx in all steps, which tell travel over the ground from a pan.
        votes: (5,) fractions of the frame that have corners; of those, that were tracked, that stay in place, and that
            agree with `camera` and with the commonest motion among those that move.
        subject: how far the subject moves against the background in a step.
        is_compact: whether the moving background fills so small a part of the frame that it may be a subject.
    """

    camera: np.ndarray
    gradient: np.ndarray
    votes: np.ndarray
    subject: float
    is_compact: bool = False


def stretch_of(frames: Sequence[np.ndarray]) -> Stretch:
    """Measure the motion from the first of these `detail` frames, for as long as its corners last."""
    tracks = track(frames)
    steps, is_whole = len(tracks.places) - 1, tracks.is_whole
    if len(is_whole) < MIN_TRACKS:  # nothing to see, so nothing moves
        return _still(steps, tracks.textured)
    unknown = Stretch(np.full((steps, 4), np.nan), np.full(4, np.nan), np.array([tracks.textured, 0, 0, 0, 0]), np.nan)
    if is_whole.sum() < MIN_TRACKS:
        return unknown
    geometry, starts = _Geometry(*frames[0].shape), tracks.places[0]
    z, votes = geometry.z(starts[is_whole]), geometry.votes(starts)[is_whole]
    moved = (tracks.places[1:] - starts)[:, is_whole]
    tolerance = _TOLERANCE_PX + _PARALLAX * np.abs(moved).max(axis=0)
    errors = _errors(z, moved[:: -math.ceil(steps / _COMPARED)]) / tolerance**2
    agreement, is_fixed = votes * np.maximum(0, 1 - errors), errors[0] < 1
    # Under the root, support counts more the more regions it comes from.
    spread = np.sqrt(agreement @ geometry.regions(starts[is_whole])).sum(axis=1) ** 2
    spread[0] *= _FIXED_BONUS
    best = spread.argmax()
    support, moving_support = agreement[best].sum(), (agreement @ ~is_fixed).max()
    fractions = np.array([tracks.textured, votes.sum(), votes @ is_fixed, support, moving_support])

    is_compact = bool(best and _extent(z, agreement[best]) < _MIN_EXTENT)
    if best and tracks.textured < _PLAIN and (is_compact or tracks.textured * support < _MIN_AREA):
        # Nothing shows that the camera moves, and most cameras before a plain wall do not.
        still = _still(steps, tracks.textured)
        no_motion = np.zeros(steps, complex)
        return still._replace(subject=_subject_step(frames, tracks, no_motion, no_motion, is_fixed))
    if support < _MIN_SUPPORT or np.count_nonzero(agreement[best]) < MIN_TRACKS:
        return unknown._replace(votes=fractions)
    shifts, factors = _similarities(z, moved, agreement[best] / tolerance**2)
    camera = np.diff(np.stack([shifts.real, shifts.imag, factors.real, factors.imag], 1), axis=0, prepend=0)
    gradient = _gradient(z, moved[-1], votes * (errors[best] < _LOOSE**2))
    # What stays in place while the background moves is an overlay.
    subject = _subject_step(frames, tracks, shifts, factors, is_scenery=(errors[best] < 1) | is_fixed)
    return Stretch(camera / min(geometry), gradient / min(geometry), fractions, subject, is_compact)


def _still(steps: int, textured: float) -> Stretch:
    return Stretch(np.zeros((steps, 4)), np.zeros(4), np.array([textured, 1, 1, 1, 0]), 0.0)


class _Geometry(NamedTuple):
    """A frame's size. As complex numbers, a similarity moves a place by `shift + factor * z(place)`."""

    height: int
    width: int

    @property
    def centre(self) -> complex:
        return complex(self.width, self.height) / 2

    @property
    def radius(self) -> float:
        """The root mean square distance from the centre."""
        return math.hypot(*self) / math.sqrt(12)

    def z(self, places: np.ndarray) -> np.ndarray:
        return (places - self.centre) / self.radius

    def votes(self, places: np.ndarray) -> np.ndarray:
        votes = _CENTRE_VOTE + (2 * places.real / self.width - 1) ** 2 + (2 * places.imag / self.height - 1) ** 2
        return np.asarray(votes / votes.sum())

    def is_at_edge(self, places: np.ndarray) -> np.ndarray:
        """Return whether the patch at each place reaches beyond the frame, which makes its track drift."""
        off = places - self.centre
        return np.asarray(np.maximum(2 * abs(off.real) - self.width, 2 * abs(off.imag) - self.height) > -PATCH[0])

    def regions(self, places: np.ndarray) -> np.ndarray:
        """Return (places, regions), which is true where a place lies in a region."""
        column, row = places.real * _REGION_COLUMNS // self.width, places.imag * _REGION_ROWS // self.height
        return np.equal.outer(column + _REGION_COLUMNS * row, np.arange(_REGION_COLUMNS * _REGION_ROWS))

    def undone(self, frame: np.ndarray, border: np.ndarray, shift: complex, factor: complex) -> np.ndarray:
        """Return a frame as it would be without this motion. What has left it is taken from `border`."""
        turn = 1 + factor / self.radius
        offset = shift + self.centre * (1 - turn)
        warp = np.array([[turn.real, -turn.imag, offset.real], [turn.imag, turn.real, offset.imag]], float)
        flags = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
        return cv2.warpAffine(frame, warp, (self.width, self.height), border.copy(), flags, cv2.BORDER_TRANSPARENT)


def _errors(z: np.ndarray, moved: np.ndarray) -> np.ndarray:
    """Return (hypotheses, tracks), the largest squared distances of the displacements (frames, tracks) from each.

    The first hypothesis is no motion, and each other one is the similarities through two random tracks.
    """
    one, other = (_HYPOTHESES * len(z)).astype(int)
    factors = (moved[:, one] - moved[:, other]) / np.where(one == other, 1, z[one] - z[other])
    expected = moved[:, one, None] + factors[..., None] * (z - z[one, None])
    off = np.concatenate([moved[:, None], expected - moved[:, None]], axis=1)
    return np.asarray((off.real**2 + off.imag**2).max(axis=0))


def _extent(z: np.ndarray, votes: np.ndarray) -> float:
    weights = votes / votes.sum()
    return math.sqrt(weights @ np.abs(z - weights @ z) ** 2)


def _similarities(z: np.ndarray, moved: np.ndarray, weights: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return each frame's shift and factor, by weighted least squares."""
    weights = weights / weights.sum()
    centre = weights @ z
    factors = moved @ (weights * (z - centre).conj()) / (weights @ np.abs(z - centre) ** 2)
    return moved @ weights - factors * centre, factors


def _gradient(z: np.ndarray, moved: np.ndarray, weights: np.ndarray) -> np.ndarray:
    """(4,) of an affine fit; damped, so that tracks along a line give a finite one."""
    weights = weights / weights.sum()
    centred = z - weights @ z
    places = np.stack([centred.real, centred.imag])
    along_x, along_y = np.linalg.solve(places * weights @ places.T + 0.01 * np.eye(2), places * weights @ moved)
    return np.array([along_x.real, along_y.imag, along_y.real, along_x.imag])


def _subject_step(
    frames: Sequence[np.ndarray], tracks: Tracks, shifts: np.ndarray, factors: np.ndarray, is_scenery: np.ndarray
) -> float:
    """Return `Stretch.subject`, given the background's motion and which of the whole tracks are no subject."""
    geometry, starts = _Geometry(*frames[0].shape), tracks.places[0]
    expected = starts + shifts[:, None] + factors[:, None] * geometry.z(starts)
    last = geometry.undone(frames[len(shifts)], frames[0], shifts[-1], factors[-1])
    is_subject = (
        _has_changed(tracks, frames[0], last) & ~geometry.is_at_edge(starts) & ~geometry.is_at_edge(expected[-1])
    )
    is_subject[tracks.is_whole] &= ~is_scenery
    places = tracks.places[1:, is_subject]
    against = np.where(geometry.is_at_edge(places), np.nan, places - expected[:, is_subject])
    return _fastest(against) / min(geometry)


def _has_changed(tracks: Tracks, first: np.ndarray, last: np.ndarray) -> np.ndarray:
    """Return for each corner whether its patch differs between two aligned frames by more than light and noise."""
    one, other = (frame.astype(np.float32) - ZERO_LEVEL for frame in (first, last))
    at = tracks.places[0].imag.astype(int), tracks.places[0].real.astype(int)
    energy, other_energy, product = (cv2.blur(each, PATCH)[at] for each in (one * one, other * other, one * other))
    squared_change = np.sqrt(np.abs(energy * other_energy)) - product  # 0 if only the contrast differs
    return np.asarray(squared_change > (_OVER_NOISE * tracks.noise + _CHANGED_LEVELS) ** 2)


def _fastest(moved: np.ndarray) -> float:
    """Return the mean step of the fastest of these displacements (frames, tracks), which are NaN where lost."""
    lengths = np.abs(np.diff(moved, axis=0, prepend=0))
    counts = np.isfinite(lengths).sum(axis=0)
    lasts = counts >= min(len(moved), _MIN_STEPS)
    speeds = np.nansum(lengths, axis=0)[lasts] / counts[lasts]
    return float(np.sort(speeds)[-_SUBJECT_TRACKS:].sum() / _SUBJECT_TRACKS)
