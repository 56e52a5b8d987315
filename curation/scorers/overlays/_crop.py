"""The rectangle to keep: without overlays, with the faces, and with as much as possible of the subject."""

import itertools
from collections.abc import Iterator, Sequence

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays.bars import Box

_KEPT_OF_FACE = 0.92  # of its box
_CENTRE_WEIGHT, _CENTRE_SPREAD = 2.0, 0.25  # the subject is usually near the middle; the spread is of the side


def best_rectangle(picture: Box, overlays: Sequence[Box], faces: Sequence[Box]) -> Box:
    """Empty if every rectangle without the overlays cuts a face."""
    offsets = (np.linspace(-0.5, 0.5, side) for side in (picture.width, picture.height))
    across, down = (np.exp(-0.5 * (each / _CENTRE_SPREAD) ** 2) for each in offsets)
    sums: NDArray[np.float64] = cv2.integral(1 + _CENTRE_WEIGHT * np.outer(down, across))

    def worth(box: Box) -> float:
        left, top, right, bottom = box.moved(-picture.left, -picture.top)
        return float(sums[bottom, right] - sums[top, right] - sums[bottom, left] + sums[top, left])

    def keeps_faces(box: Box) -> bool:
        return all(face.within(box).area >= _KEPT_OF_FACE * face.within(picture).area for face in faces)

    nothing = Box(picture.left, picture.top, picture.left, picture.top)
    return max(filter(keeps_faces, free_rectangles(picture, overlays)), key=worth, default=nothing)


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
