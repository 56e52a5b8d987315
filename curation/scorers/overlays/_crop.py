"""The rectangle to keep: without overlays, with the faces, and with as much as possible of the subject."""

import itertools
import math
from collections.abc import Iterator, Sequence

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays._face_network import Face
from curation.scorers.overlays.bars import Box

CERTAIN_FACE = 0.85
_ENOUGH = 0.6  # of the image; the preset drops a clip with a smaller crop
_KEPT_OF_FACE = 0.92  # of its box
_FACE_RISK = 0.5  # a crop through a possible face loses this fraction of its worth, times the face's probability
_CENTRE_WEIGHT, _CENTRE_SPREAD = 2.0, 0.25  # the subject is usually near the middle; the spread is of the side
_CENTRE_HEIGHT = 0.4  # from the top: heads are above the middle


def best_rectangle(picture: Box, overlays: Sequence[Box], faces: Sequence[Face]) -> Box:
    """Empty if every rectangle without the overlays cuts a certain face."""
    offsets = np.linspace(-0.5, 0.5, picture.width), np.linspace(0, 1, picture.height) - _CENTRE_HEIGHT
    across, down = (np.exp(-0.5 * (each / _CENTRE_SPREAD) ** 2) for each in offsets)
    sums: NDArray[np.float64] = cv2.integral(1 + _CENTRE_WEIGHT * np.outer(down, across))

    def cut_faces(box: Box) -> list[float]:
        return [p for face, p in faces if face.within(box).area < _KEPT_OF_FACE * face.within(picture).area]

    def rank(box: Box) -> tuple[bool, float]:
        left, top, right, bottom = box.moved(-picture.left, -picture.top)
        worth = float(sums[bottom, right] - sums[top, right] - sums[bottom, left] + sums[top, left])
        return box.area >= _ENOUGH * picture.area, worth * math.prod(1 - _FACE_RISK * p for p in cut_faces(box))

    allowed = (box for box in free_rectangles(picture, overlays) if max(cut_faces(box), default=0) < CERTAIN_FACE)
    return max(allowed, key=rank, default=Box(picture.left, picture.top, picture.left, picture.top))


def free_rectangles(picture: Box, overlays: Sequence[Box]) -> Iterator[Box]:
    """Rectangles in `picture` that touch no overlay, among them all that cannot grow."""
    downward = sorted((box for each in overlays if (box := each.within(picture)).area), key=lambda box: box.top)
    floor = Box(picture.left, picture.bottom, picture.right, picture.bottom)
    lefts = sorted({picture.left, *(box.right for box in downward)})
    rights = sorted({picture.right, *(box.left for box in downward)})
    for left, right in itertools.product(lefts, rights):
        top = picture.top
        for box in (*downward, floor):
            if box.left < right and box.right > left:
                if (free := Box(left, top, right, box.top)).area:
                    yield free
                top = max(top, box.bottom)
