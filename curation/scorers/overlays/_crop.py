"""The rectangle to keep: without overlays, with the faces, and with as much as possible of the subject."""

import itertools
import math
from collections.abc import Iterator, Sequence

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays._face_network import Face
from curation.scorers.overlays._repair import ENOUGH
from curation.scorers.overlays.bars import Box

CERTAIN_FACE = 0.85
_MAIN_FACE = 1 / 3  # of the largest one's area
_MINOR_FACE = 0.84  # the most that another face counts as
_KEPT_OF_FACE = 0.92  # of its box
_FACE_RISK = 0.5  # a crop through a possible face loses this fraction of its worth, times the face's probability
_KEPT_OF_SUBJECT = 0.9  # its worth over its area; with less, the subject is in what the crop removes


def best_rectangle(picture: Box, overlays: Sequence[Box], faces: Sequence[Face], subject: NDArray[np.float32]) -> Box:
    """Empty if every rectangle without the overlays cuts a certain face or loses the subject.

    `subject`: see `subject_weights`.
    """
    sums: NDArray[np.float64] = cv2.integral(subject)

    def worth(box: Box) -> float:
        left, top, right, bottom = box.moved(-picture.left, -picture.top)
        return float((sums[bottom, right] - sums[top, right] - sums[bottom, left] + sums[top, left]) / sums[-1, -1])

    # A face in the background is no reason to drop a clip, but a crop still avoids it.
    main = main_faces(faces)
    faces = [Face(face, p if face in main else min(p, _MINOR_FACE)) for face, p in faces]

    def cut_faces(box: Box) -> list[float]:
        return [p for face, p in faces if face.within(box).area < _KEPT_OF_FACE * face.within(picture).area]

    def rank(box: Box) -> tuple[bool, float]:
        return box.area >= ENOUGH * picture.area, worth(box) * math.prod(1 - _FACE_RISK * p for p in cut_faces(box))

    def is_harmless(box: Box) -> bool:
        return (
            max(cut_faces(box), default=0) < CERTAIN_FACE and worth(box) >= _KEPT_OF_SUBJECT * box.area / picture.area
        )

    allowed = filter(is_harmless, free_rectangles(picture, overlays))
    return max(allowed, key=rank, default=Box(picture.left, picture.top, picture.left, picture.top))


def main_faces(faces: Sequence[Face]) -> list[Box]:
    """The certain ones that are not much smaller than the largest."""
    boxes = [box for box, probability in faces if probability >= CERTAIN_FACE and box.area]
    least = _MAIN_FACE * max((box.area for box in boxes), default=0)
    return [box for box in boxes if box.area >= least]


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
