"""The rectangle to keep: without overlays, with the faces, and with as much as possible of the subject.

A rectangle is rejected if it lacks the subject, loses over 30 % of the image and over 20 % of the subject, or loses
over 35 % of the image's middle and the people's upper bodies.
"""

import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.clips.delivery import HEADER_CROPS, MAX_LOSS, is_ample, plan_delivery
from curation.scorers.overlays._face_network import Face
from curation.scorers.overlays._subject import subject_weights
from curation.scorers.overlays.bars import Luma, Rect

ENOUGH = 1 - MAX_LOSS
"""The fraction of the image that is enough for any crop."""
CERTAIN_FACE = 0.85
_MAIN_FACE = 1 / 3  # of the largest one's area
_MINOR_FACE = 0.84  # the most that another face counts as
_KEPT_OF_FACE = 0.92  # of its box
_FACE_RISK = 0.5  # a crop through a possible face loses this fraction of its worth, times the face's probability
_KEPT_OF_SUBJECT = 0.9  # its worth over its area; with less, the subject is in what the crop removes
_LARGE_CROP, _MOST_OF_SUBJECT = 0.3, 0.8  # a crop that takes more of the image must keep so much of the subject
_KEPT_OF_FRAMING = 0.65  # from 0.7, tuning clips with a good crop are lost too
_SUBJECT_AREA = 0.25  # the subject is what this most valuable fraction of the image is worth more than the rest
_ROUNDING = 0.99  # the delivered rectangle is rounded inward


class Cropper:
    """Chooses and judges the rectangles of one clip.

    Args:
        picture: the image inside the bars.
        subject: what each of its pixels is worth; see `subject_weights`.
        size_px: its width and height in the video. Without it, no crop beyond the usual limit leaves enough.
        framing: see `framing_weights`. A crop must keep most of it.
        subject_in_large_crop: the fraction of the subject that a large crop must keep.
    """

    def __init__(
        self,
        picture: Rect,
        faces: Sequence[Face],
        subject: NDArray[np.float32],
        size_px: Sequence[float] = (0, 0),
        framing: NDArray[np.float32] | None = None,
        subject_in_large_crop: float = _MOST_OF_SUBJECT,
    ) -> None:
        self._picture, self._size_px = picture, size_px
        self._subject_in_large_crop = subject_in_large_crop
        self._worth: NDArray[np.float64] = cv2.integral(subject)
        self._framing: NDArray[np.float64] | None = None if framing is None else cv2.integral(framing)
        core = np.maximum(subject - np.quantile(subject[::4, ::4], 1 - _SUBJECT_AREA), np.float32(1e-6))
        self._core: NDArray[np.float64] = cv2.integral(core.astype(np.float32))
        # A face in the background is no reason to drop a clip, but a crop still avoids it.
        main = main_faces(faces)
        self._faces = [Face(face, p if face in main else min(p, _MINOR_FACE)) for face, p in faces]

    def best_rectangle(self, overlays: Sequence[Rect]) -> Rect:
        """Return the best rectangle without these boxes. It is empty if each cuts a main face or loses the subject."""
        allowed = filter(self._is_harmless, free_rectangles(self._picture, overlays))
        left, top, _, _ = self._picture
        return max(allowed, key=self._rank, default=Rect(left, top, left, top))

    def leaves_enough(self, box: Rect) -> bool:
        """Return whether `crop: auto` accepts a crop: it keeps most of the image, or a large part with the subject."""
        picture = self._picture
        if box.area >= ENOUGH * picture.area:
            return True
        sides_px = np.multiply(self._size_px, (box.width / picture.width, box.height / picture.height))
        return bool(is_ample(1 - box.area / picture.area, _ROUNDING * sides_px.min(), self.subject_in(box)))

    def subject_in(self, box: Rect) -> float:
        """Return the fraction of the subject that lies in a box."""
        return round(self._fraction(self._core, box), 3)

    def _rank(self, box: Rect) -> tuple[bool, float]:
        spared = math.prod(1 - _FACE_RISK * p for p in self._cut_faces(box))
        return self.leaves_enough(box), self._fraction(self._worth, box) * spared

    def _is_harmless(self, box: Rect) -> bool:
        if max(self._cut_faces(box), default=0) >= CERTAIN_FACE:
            return False
        if box.area < (1 - _LARGE_CROP) * self._picture.area and self.subject_in(box) < self._subject_in_large_crop:
            return False
        if self._framing is not None and self._fraction(self._framing, box) < _KEPT_OF_FRAMING:
            return False
        return self._fraction(self._worth, box) >= _KEPT_OF_SUBJECT * box.area / self._picture.area

    def _cut_faces(self, box: Rect) -> list[float]:
        """Return the probabilities of the faces that a crop cuts."""
        picture = self._picture
        return [p for face, p in self._faces if face.within(box).area < _KEPT_OF_FACE * face.within(picture).area]

    def _fraction(self, sums: NDArray[np.float64], box: Rect) -> float:
        left, top, right, bottom = box.moved(-self._picture.left, -self._picture.top)
        return float((sums[bottom, right] - sums[top, right] - sums[bottom, left] + sums[top, left]) / sums[-1, -1])


def main_faces(faces: Sequence[Face]) -> list[Rect]:
    """The certain ones that are not much smaller than the largest."""
    boxes = [box for box, probability in faces if probability >= CERTAIN_FACE and box.area]
    least = _MAIN_FACE * max((box.area for box in boxes), default=0)
    return [box for box in boxes if box.area >= least]


def free_rectangles(picture: Rect, overlays: Sequence[Rect]) -> Iterator[Rect]:
    """Rectangles in `picture` that touch no overlay, among them all that cannot grow."""
    downward = sorted((box for each in overlays if (box := each.within(picture)).area), key=lambda box: box.top)
    floor = Rect(picture.left, picture.bottom, picture.right, picture.bottom)
    lefts = sorted({picture.left, *(box.right for box in downward)})
    rights = sorted({picture.right, *(box.left for box in downward)})
    for left, right in itertools.product(lefts, rights):
        top = picture.top
        for box in (*downward, floor):
            if box.left < right and box.right > left:
                if (free := Rect(left, top, right, box.top)).area:
                    yield free
                top = max(top, box.bottom)


# ----------------------------------------------------------------------------------------------------------------------
# Moves the left edge of the clean rectangle to where a header crop can put it.
#
# A job does so before the scores that look at the crop, so that they and the filters see the rectangle that is
# delivered.

_LEAST_KEPT = 0.9  # of the rectangle's area: in a small video, the step is much of the frame


def aligned_columns(row: Mapping[str, Any], frames: Luma, crop_limit: float) -> dict[str, float]:
    """Return the columns that change; none where that would cut a face or the subject, or spare no encoding.

    Args:
        frames: the clip's whole frames at 2 fps, in gray.
    """
    delivery = plan_delivery(row, crop_limit, HEADER_CROPS)
    box, width, height = delivery.box, delivery.stored.width, delivery.stored.height
    moved = box.for_header()
    kept = math.prod(moved.size) / math.prod(box.size)
    if not _LEAST_KEPT <= kept < 1 or not replace(delivery, box=moved).may_be_copied:
        return {}
    if not row.get("crop_area") or (row.get("face_left") is not None and row["face_left"] * width < moved.left):
        return {}
    columns = {"clean_left": moved.left / width, "clean_top": moved.top / height, "crop_area": row["crop_area"] * kept}
    if plan_delivery({**row, **columns}, crop_limit).box != moved:  # the crop would exceed the decision's limit
        return {}
    scale = frames.shape[2] / width
    sides = box.left, box.top, box.left + box.width, box.top + box.height
    rectangle = Rect(*(round(side * scale) for side in sides)).within(Rect(0, 0, frames.shape[2], frames.shape[1]))
    strip = rectangle._replace(right=round(moved.left * scale))
    keeps_subject = Cropper(rectangle, [], subject_weights(frames, rectangle, [])).best_rectangle([strip]).area > 0
    return columns if keeps_subject else {}
