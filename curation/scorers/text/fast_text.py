"""The default text detector: PP-OCR at a small size, run only on those frames of a clip that show something new.
A frame with small print is seen at four times that size.

The constants were chosen on the tuning part of tests/benchmarks/scores/clean_text.py, which compares it with CRAFT.

A line higher than a tenth of the frame counts only if its characters can be read. A box of over 3.5 % of the frame with
only two characters must be read again at another size.
"""

from collections.abc import Sequence
from pathlib import Path

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.text.text_area import Polygon, PPOCRTextArea, reduced_to
from curation.scorers.text.text_look import FINE_PX, LOOK_PX, fine_boxes, has_lines, has_small_print
from curation.scoring.openvino_cpu import compiled_file
from curation.weights.packaged import PP_OCR_RECOGNIZER

_GLANCE_PX = 224 * 128  # a third of the cost
_LINE_PX, _LONGEST_PX = 48, 320  # what the recognizer takes
_SURE_BOX = 0.5  # mean probability of text in a box
_SURE = 0.85  # probability of a character; patterns, faces and wheels are read as less probable ones
_CAPITALS, _SMALL_LETTERS = slice(43, 69), slice(69, 95)  # of the recognizer's classes
_FEWEST = 2  # characters of a readable line
_REREAD_AREA = 0.035  # of the frame: two such boxes drop a clip by the paper's limit
_REREAD_SIZE = 1.25  # of the box, for its second reading
_VERTICAL = 2  # height over width of a line of two characters; a face is less
_MARGIN = 0.04  # of a line's height on each side: PP-OCR's boxes cut off ascenders and descenders


class _In16Bits(PPOCRTextArea):
    _exact = False  # bfloat16, where the CPU has it, is 1.6 times as fast and moves a box by a pixel or so


class FastTextArea(_In16Bits):
    """`detect` takes the frames of one clip. `large`: see `boxes`.

    `small_print`: `boxes` also looks for small print, and reads a doubtful large box twice.
    """

    name = "pp_ocr_v6_small_fast@4"

    def __init__(
        self,
        *,
        weights: Sequence[Path] | None = None,
        device: str = "cpu",
        threads: int = 1,
        canvas_px: int = LOOK_PX,
        large: float = 0.1,
        small_print: bool = True,
    ) -> None:
        super().__init__(weights=weights, threads=threads, canvas_px=canvas_px, surely=_SURE_BOX)
        self._glance = _In16Bits(weights=weights, threads=threads, canvas_px=_GLANCE_PX)
        self._fine = _In16Bits(weights=weights, threads=threads, canvas_px=FINE_PX, surely=_SURE_BOX)
        self._large, self._is_thorough = large, small_print
        self._recognizer = str(weights[1] if weights and len(weights) > 1 else PP_OCR_RECOGNIZER.path()), threads

    def boxes(self, frame: NDArray[np.uint8]) -> list[Polygon]:
        """Most false boxes are large, so a line higher than `large` of the frame's short side must be readable."""
        found = []
        is_fine = self._is_thorough and has_small_print(frame)
        for box in fine_boxes(self._fine, frame) if is_fine else super().boxes(frame):
            centre, (width, height), angle = cv2.minAreaRect(box)
            if abs(angle) > 45:
                width, height, angle = height, width, angle - 90 * np.sign(angle)
            line = min(width, height)
            if line < self._large * min(frame.shape[:2]) or self._is_readable(frame, centre, width, height, angle):
                found.append(cv2.boxPoints((centre, np.add((width, height), 2 * _MARGIN * line), angle)))
        return found

    def detect(self, frames: Sequence[NDArray[np.uint8]]) -> list[list[Polygon]]:
        """The middle frame's boxes also serve for frames that look the same. Raises CannotScore: `too_small`."""
        if not len(frames):
            return []
        middle = frames[len(frames) // 2]
        known = self.boxes(middle)
        found = []
        for frame in frames:
            if frame is middle or (_looks_the_same(frame, middle) and has_lines(frame) == has_lines(middle)):
                found.append(known)
            else:
                found.append(self.boxes(frame) if known or self._may_have_text(frame) else [])
        return found

    def _may_have_text(self, frame: NDArray[np.uint8]) -> bool:
        return has_lines(frame) or self._glance.suspects(frame)

    def _is_readable(
        self, frame: NDArray[np.uint8], centre: tuple[float, float], width: float, height: float, angle: float
    ) -> bool:
        if height > _VERTICAL * width:  # vertical text, which the recognizer reads on its side
            width, height, angle = height, width, angle + 90
        is_large = self._is_thorough and width * height > _REREAD_AREA * frame.shape[0] * frame.shape[1]

        def characters(size: float, direction: int) -> int:
            line = _straight_line(frame, centre, size * width, size * height, angle)
            return self._characters(line[:, ::direction])

        def is_text(direction: int) -> bool:
            count = characters(1, direction)
            # A person or a pattern can be read as two characters by chance, but hardly again with more room around it.
            if is_large and count == _FEWEST:
                count = characters(_REREAD_SIZE, direction)
            return count >= _FEWEST

        return is_text(1) or is_text(-1)  # selfies are mirrored

    def _characters(self, line: np.ndarray) -> int:
        batch = (line[..., ::-1].astype(np.float32) / 127.5 - 1).transpose(2, 0, 1)[None]
        steps = compiled_file(*self._recognizer, exact=False)([np.ascontiguousarray(batch)])[0][0]
        steps[:, _CAPITALS] += steps[:, _SMALL_LETTERS]  # in a word like "WOW", nothing tells them apart
        best = steps.argmax(axis=1)
        is_new = (best > 0) & (np.diff(best, prepend=0) != 0)  # CTC: 0 is blank, and a repeat is the same character
        return int(np.count_nonzero(steps.max(axis=1)[is_new] > _SURE))


def _straight_line(
    frame: NDArray[np.uint8], centre: tuple[float, float], width: float, height: float, angle: float
) -> np.ndarray:
    """Return a box of the frame, level and at the recognizer's size."""
    scale = _LINE_PX / height
    length = int(np.clip(16 * round(width * scale / 16), _LINE_PX, _LONGEST_PX))
    warp = cv2.getRotationMatrix2D(centre, angle, scale)
    warp[:, 2] += np.subtract((length / 2, _LINE_PX / 2), centre)
    smooth = cv2.GaussianBlur(frame, (0, 0), 0.4 / scale)
    return cv2.warpAffine(smooth, warp, (length, _LINE_PX), borderMode=cv2.BORDER_REPLICATE)


def _looks_the_same(a: NDArray[np.uint8], b: NDArray[np.uint8]) -> bool:
    """Whether no word-sized area gained or lost much fine detail, as it does when text appears or goes."""
    if a.shape != b.shape:
        return False
    greys = (reduced_to(cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY), LOOK_PX) for frame in (a, b))
    first, second = (cv2.blur(cv2.absdiff(grey, cv2.blur(grey, (5, 5))), (48, 12)) for grey in greys)
    return bool(cv2.absdiff(first, second).max() < 6)
