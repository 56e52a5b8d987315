"""The light look that comes before CRAFT: where a clip has text to ask it about, and which frames show the same text.

Most of film has no text, the text of a clip often stays from its first frame to its last, and covers a part of the
picture. So CRAFT, many times as dear as the look, is asked about few frames, and sees no more of them than it needs.
The look is PP-OCR's detector: it says that there is text, and CRAFT how much of the frame it covers.

PP-OCR is blind to faint outlined letters, such as a stock library's mark. Those stay where they are while the picture
changes, so it also looks at a picture of the edges that all frames of the clip share, in which they stand out. Of 27
marks drawn on real film that CRAFT saw and PP-OCR did not see in every frame, this finds 21.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.text.text_area import CANVAS_PX, Polygon, PPOCRTextArea, _check, reduced_to, union_mask
from curation.scorers.text.watermark import edges

SURELY = 0.6
"""Mean probability of text in a box. At the 0.7 that is best for PP-OCR's own areas, 1 of 127 clips of real film lost a
blurred line that covers 16 % of the frame."""

LOOK_PX = 384 * 216
"""Pixels of a frame for the look. Text that is too small for it: see the end of this file."""

GLANCE_PX = 288 * 162
"""Pixels of a frame for the glance before the look, which costs half as much and ends it for most film. In 117 real
clips it missed text in two frames, of 1 and 3 % of them, and a quarter of what the look alone mistook for text."""

SAME_ABOVE = 0.85
"""Common part of two frames' boxes, as a share of all that lies under either's, above which it is the same text."""

_CONTRAST = 10  # of the shared edges: a mark that is 10 grey levels brighter than the picture becomes white
_MARGIN_PX = 16  # around the text, on what CRAFT sees
_LETTERS_PX = 20  # to which tall letters may be reduced: CRAFT needs no more
_SMALLEST = 0.35  # of the size that CRAFT would see else
_STEP_PX = 32  # CRAFT sees multiples of it


@dataclass(frozen=True)
class View:
    """A part of a frame, at the size at which its text is still read well."""

    picture: NDArray[np.uint8]
    scale: NDArray[np.float32]
    corner: NDArray[np.float32]

    def on_frame(self, boxes: Sequence[Polygon]) -> list[Polygon]:
        """Boxes found in the picture, in pixels of the frame."""
        return [(box + self.corner) / self.scale for box in boxes]


class TextLook:
    """Tells what a dearer detector has to see."""

    def __init__(self, detector: PPOCRTextArea | None = None, marks: PPOCRTextArea | None = None) -> None:
        """`marks` looks for what all frames share, `detector` at each of them."""
        self._detector = detector or PPOCRTextArea(surely=SURELY, canvas_px=LOOK_PX)
        self._marks = marks or PPOCRTextArea(surely=SURELY)
        self._glance = PPOCRTextArea(canvas_px=GLANCE_PX)
        self._fine = PPOCRTextArea(surely=SURELY, canvas_px=FINE_PX)
        self.name = self._detector.name

    def views(self, frames: Sequence[NDArray[np.uint8]]) -> list[View | None]:
        """Per frame of a clip what shows its text: the very same view for frames with text at the same places. None
        where there is no text.

        Raises:
            CannotScore: `too_small`.
        """
        boxes = [self._boxes(frame) for frame in frames]
        if not all(boxes):
            lasting = _lasting(frames)
            back = np.divide(frames[0].shape[1::-1], lasting.shape[1::-1], dtype=np.float32)
            marks: list[Polygon] = [box * back for box in self._marks.boxes(lasting)]
            boxes = [[*each, *marks] for each in boxes]
        found: list[View | None] = [None] * len(frames)
        seen: list[tuple[NDArray[np.uint8], View]] = []
        # The middle first: at a clip's ends its text may be fading.
        for number in sorted(range(len(frames)), key=lambda k: abs(2 * k + 1 - len(frames))):
            if here := boxes[number]:
                mask = union_mask(here, *frames[number].shape[:2])
                same = next((view for other, view in seen if _same(other, mask)), None)
                found[number] = view = same or _view(frames[number], here)
                seen.append((mask, view))
        return found

    def _boxes(self, frame: NDArray[np.uint8]) -> list[Polygon]:
        if has_small_print(frame):
            return fine_boxes(self._fine, frame)
        return self._detector.boxes(frame) if has_lines(frame) or self._glance.suspects(frame) else []


def _view(frame: NDArray[np.uint8], boxes: Sequence[Polygon]) -> View:
    """The part of a frame that holds these boxes, as small as the lowest line of text allows."""
    height, width = frame.shape[:2]
    pixels = min(CANVAS_PX, height * width)
    letters = min(min(cv2.minAreaRect(box.astype(np.float32))[1]) for box in boxes) * math.sqrt(pixels / height / width)
    smaller = min(1.0, max(_SMALLEST, _LETTERS_PX / max(letters, 1.0)))
    small = reduced_to(frame, round(pixels * smaller**2))
    size = small.shape[1::-1]
    exact = np.divide(size, (width, height), dtype=np.float32)
    corners = np.concatenate(boxes) * exact
    (left, right), (top, bottom) = (
        _around(float(along.min()), float(along.max()), side) for along, side in zip(corners.T, size, strict=True)
    )
    return View(small[top:bottom, left:right], exact, np.array([left, top], np.float32))


def _around(first: float, last: float, side: int) -> tuple[int, int]:
    """A stretch of a side that takes in [first, last] with a margin and whole steps, as far as the side goes."""
    start = max(0, math.floor(first) - _MARGIN_PX)
    steps = math.ceil((min(side, math.ceil(last) + _MARGIN_PX) - start) / _STEP_PX)
    end = min(side, start + steps * _STEP_PX)
    return max(0, end - steps * _STEP_PX), end


def _lasting(frames: Sequence[NDArray[np.uint8]]) -> NDArray[np.uint8]:
    """The edges that all frames have, on grey."""
    grey = [cv2.cvtColor(reduced_to(frame, CANVAS_PX), cv2.COLOR_RGB2GRAY) for frame in frames]
    height, width = grey[0].shape
    found = np.stack([edges(cv2.resize(each, (width, height))) for each in grey])
    # Where the frames differ in sign, the edge is not the same one.
    shared = np.maximum(found.min(axis=0), 0) + np.minimum(found.max(axis=0), 0)
    picture = np.clip(128 + _CONTRAST * shared, 0, 255).astype(np.uint8)
    return cv2.cvtColor(picture, cv2.COLOR_GRAY2RGB)


def _same(a: NDArray[np.uint8], b: NDArray[np.uint8]) -> bool:
    return a.shape == b.shape and bool(np.count_nonzero(a & b) > SAME_ABOVE * np.count_nonzero(a | b))


# ----------------------------------------------------------------------------------------------------------------------
# Whether a frame may hold lines of text that are too small for a detector's usual size, without running a network.
#
# At 384x216, PP-OCR finds nothing on a page full of letters of under about 3 % of the height. Such lines are still
# plain to see as thin, level bands of vertical strokes with quiet rows between them. Foliage and gravel have no quiet
# rows. The constants were chosen with tests/benchmarks/scores/text_agreement.py.

FINE_PX = 768 * 432
"""The size at which PP-OCR finds letters of 2 % of the height, also in a frame that is enlarged to it."""

_WORDS_PX, _SHORTEST_PX = 32, 40  # the length over which strokes are averaged, and that of a line
_SMALL_PX, _LARGE_PX = 9, 21  # the height of the bands that the usual size may miss, and that a glance may
_LEAST_CONTRAST = 4  # levels between neighbouring pixels
_ABOVE_QUIET = 2  # times the strokes of the rows beside it
_LEAST_AREA = 0.025  # of the frame; text of 7 % has twice as much


def has_small_print(frame: NDArray[np.uint8]) -> bool:
    """Whether an RGB frame may have enough of it to count. Raises CannotScore: `too_small`."""
    return _band_area(frame, _SMALL_PX) >= _LEAST_AREA


def has_lines(frame: NDArray[np.uint8]) -> bool:
    """The same for all text that a glance, at a still smaller size, may miss."""
    return _band_area(frame, _LARGE_PX) >= _LEAST_AREA


def _band_area(frame: NDArray[np.uint8], highest_px: int) -> float:
    _check(frame)
    grey = cv2.cvtColor(reduced_to(frame, CANVAS_PX), cv2.COLOR_RGB2GRAY)
    strokes = cv2.blur(cv2.absdiff(grey[:, 1:], grey[:, :-1]), (_WORDS_PX, 1))
    quiet = cv2.morphologyEx(strokes, cv2.MORPH_OPEN, np.ones((highest_px, 1), np.uint8))
    is_band = (strokes >= _LEAST_CONTRAST) & (strokes > _ABOVE_QUIET * quiet.astype(np.int16))
    # The band of a slanted edge leaves its row after a word's length.
    lines = cv2.morphologyEx(is_band.view(np.uint8), cv2.MORPH_OPEN, np.ones((2, _SHORTEST_PX), np.uint8))
    return cv2.countNonZero(lines) / lines.size


def fine_boxes(detector: PPOCRTextArea, frame: NDArray[np.uint8]) -> list[Polygon]:
    """The boxes that a detector of `FINE_PX` finds in the frame at that size."""
    scale = max(1.0, math.sqrt(FINE_PX / (frame.shape[0] * frame.shape[1])))
    enlarged = np.asarray(cv2.resize(frame, None, fx=scale, fy=scale, interpolation=cv2.INTER_CUBIC), np.uint8)
    return [box / np.float32(scale) for box in detector.boxes(enlarged)]
