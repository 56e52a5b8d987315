"""Whether a frame may hold lines of text that are too small for a detector's usual size, without running a network.

At 384x216, PP-OCR finds nothing on a page full of letters of under about 3 % of the height. Such lines are still plain
to see as thin, level bands of vertical strokes with quiet rows between them. Foliage and gravel have no quiet rows.
The constants were chosen with tests/benchmarks/scores/text_agreement.py.
"""

import math

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.text.text_area import CANVAS_PX, Polygon, PPOCRTextArea, _check, reduced_to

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
