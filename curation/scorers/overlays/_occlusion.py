"""Whether something passes in front of a part of the frame. The scene passes behind an overlay.

The constants were chosen on the tuning parts of tests/benchmarks/clean_clips/single_shots.py and clean.py.
"""

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays._temporal_cues import detail_of
from curation.scorers.overlays.bars import Box, Luma

Mask = NDArray[np.bool_]

_AROUND_PX = 16
_WINDOW_PX = 9, 9  # in which the detail of two frames is compared
_STROKE_LEVELS = 8  # a stroke is a pixel that is so much brighter or darker than its neighbours
_KEPT, _GONE = 0.6, 0.15  # fractions of a stroke's contrast; a translucent mark keeps more than the second
_CHANGE_LEVELS = 20
_WHITE = 200  # a translucent white mark vanishes before anything brighter
_LEAST_COVERED, _LEAST_KEPT = 0.25, 0.2  # of the strokes; an overlay that comes and goes does so as a whole
_LEAST_STROKES = 20  # of each sign
_LEAST_BEYOND, _MOST_BEYOND = 0.1, 0.6  # of the surroundings; more changes if the camera moves
_UNCOVERED = 0.8  # of the covered strokes


def is_passed_in_front(box: Box, frames: Luma, at: int) -> bool:
    """Return whether something comes from outside a box, hides a part of what frame `at` shows in it, and leaves."""
    near = box.grown(_AROUND_PX, _AROUND_PX).within(Box(0, 0, *frames.shape[:0:-1]))
    patches = near.of(frames)
    inside = np.zeros(patches.shape[1:], bool)
    box.moved(-near.left, -near.top).of(inside)[:] = True
    detail = detail_of(patches[at])
    bright, dark = inside & (detail > _STROKE_LEVELS), inside & (detail < -_STROKE_LEVELS)
    strokes = bright | dark
    if min(bright.sum(), dark.sum()) < _LEAST_STROKES or inside.all():
        return False

    contrasts = np.stack([_contrast_left(detail, patch) for patch in patches])
    is_kept = contrasts > _KEPT
    for number, patch in enumerate(patches):
        if is_kept[number, strokes].mean() < _LEAST_KEPT:
            continue
        covered = _visitor(patches[at], patch, inside) & (contrasts[number] < _GONE)
        # The scene behind a title changes between its strokes, which are either the bright or the dark ones.
        if min(covered[bright].mean(), covered[dark].mean()) < _LEAST_COVERED:
            continue
        shows_them = is_kept[:, covered & strokes].mean(axis=1) > _UNCOVERED
        if shows_them[:number].any() and shows_them[number:].any():
            return True
    return False


def _contrast_left(detail: NDArray[np.float32], other: Luma) -> NDArray[np.float32]:
    """Return for each pixel what fraction of the detail around it another image has."""
    shared = cv2.blur(detail * detail_of(other), _WINDOW_PX)
    return np.asarray(shared / (cv2.blur(detail * detail, _WINDOW_PX) + 1), np.float32)


def _visitor(before: Luma, after: Luma, inside: Mask) -> Mask:
    """Return the changed pixels of the largest change, if it reaches from a box into its still surroundings."""
    changed = cv2.absdiff(before, after) > _CHANGE_LEVELS
    _, labels = cv2.connectedComponents(cv2.dilate(changed.view(np.uint8), None))
    largest = changed & (labels == np.bincount(labels[changed & inside], minlength=1).argmax())
    has_come_in = largest[~inside].mean() >= _LEAST_BEYOND and changed[~inside].mean() <= _MOST_BEYOND
    return np.asarray(largest & (after < _WHITE) & has_come_in)
