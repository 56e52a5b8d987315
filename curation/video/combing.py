"""Finds combing that no flag announces, in the frames that shot detection decodes anyway.

Fine stripes, text and line art have rows that alternate too. What sets two fields apart is time. Weave a frame's fields
with those of the next frame, and count the combed pixels among those that change:

                      own fields   second, and next first   first, and next second
    progressive       0 apart      1 frame apart            1 frame apart
    interlaced        1/2          1/2                      3/2

So only interlaced or telecined frames have a near weave that is about as combed as they are, and a far one that is
clearly worse. Which of the two weaves is the near one gives the field order.
"""

import math
from collections.abc import Mapping
from dataclasses import replace

import cv2
import numpy as np
from av.video.frame import VideoFrame
from numpy.typing import NDArray

from curation.video.decode import decode
from curation.video.fields import fields
from curation.video.info import VideoInfo
from curation.video.planes import eight_bits, stored_planes
from curation.video.telecine import FIELDS, Field

_Luma = NDArray[np.uint8]

# Chosen on web videos and interlaced copies of them, by the method of tests/benchmarks/scores/combing.py.
_STRIDE = 7  # between frames that are examined; it meets every position of a telecine cycle
_CLOSE_LOOK = 15  # after a combed frame, so many are all examined
_LEVELS = 6  # by which rows must alternate, and a pixel change
_LEAST_AREA = 0.001  # combed fraction of a frame
_LEAST_CHANGING = 0.25  # fraction of the alternating pixels; else they are stripes that something passes over
_OWN_TO_NEAR, _FAR_TO_NEAR, _FAR_TO_OWN = 0.3, 1.25, 0.8  # least ratios of combed pixels
_NOISE_SIGMAS = 3  # by which the far weave must exceed the near one, so that grain and dither do not count
_AROUND = 30  # frames on either side of a combed one, among which it needs support
_SUPPORT, _MAJORITY = 5, 4  # combed frames of its field order there, and their least ratio to those of the other
_COLUMNS = 160  # of a frame that are examined, at most
_LEAST_ROWS = 8


class CombWatch:
    """Examines a sample of a video's frames, each with the one after it."""

    def __init__(self, info: VideoInfo) -> None:
        self._info = info
        self._stated = fields(info)
        self._held: tuple[int, _Luma, _Luma] | None = None  # a frame with alternating rows: its number and fields
        self._close_look = range(0)
        self._found: dict[int, Field] = {}
        self._undecided: list[int] = []  # held frames whose next one was skipped

    def see(self, number: int, frame: VideoFrame) -> None:
        """Call it with every decoded frame."""
        held, self._held = self._held, None
        follows = held is not None and held[0] == number - 1
        if held is not None and not follows:
            self._undecided.append(held[0])
        if not (follows or self._is_sampled(number)):
            return
        if frame.is_corrupt or frame.height < _LEAST_ROWS or self._is_repaired(frame):
            return
        top, bottom = _sampled_fields(frame)
        if held is not None and follows and held[1].shape == top.shape:
            first = _first_field(held[1], held[2], top, bottom)
            if first is not None:
                self._found[held[0]] = first
                self._close_look = range(number, number + _CLOSE_LOOK)
        if self._is_sampled(number) and cv2.countNonZero(_combed(top, bottom)) > _LEAST_AREA * top.size:
            self._held = number, top, bottom

    def marked(self) -> VideoInfo | None:
        """The video with its combed frames in `combed`; None if it has none."""
        return with_combed(self._info, self.found())

    def found(self) -> dict[int, Field]:
        """The frames that look combed, each with its first field. Decodes what a detector skipped."""
        wanted = np.array(self._undecided, dtype=np.int64)[:, None] + np.arange(_CLOSE_LOOK)
        for number, frame in decode(self._info, wanted[wanted < self._info.frames], loop_filter=False):
            self.see(number, frame)
        return self._found

    def _is_sampled(self, number: int) -> bool:
        return number % _STRIDE == 0 or number in self._close_look

    def _is_repaired(self, frame: VideoFrame) -> bool:
        """Whether the video's own flags already lead to the frame's repair."""
        return self._stated.telecined is not None or (self._stated.interlaced and frame.interlaced_frame)


def with_combed(info: VideoInfo, found: Mapping[int, Field]) -> VideoInfo | None:
    """The video with those of the found frames in `combed` that others support; None if there are none."""
    numbers = {first: np.array(sorted(n for n, each in found.items() if each == first)) for first in FIELDS}
    combed = []
    for number, first in sorted(found.items()):
        around = [number - _AROUND, number + _AROUND + 1]
        near = {each: int(np.diff(np.searchsorted(numbers[each], around))[0]) for each in FIELDS}
        support = near.pop(first)
        if support >= max(_SUPPORT, _MAJORITY * sum(near.values())):
            combed.append((number, first))
    return replace(info, combed=tuple(combed)) if combed else None


def _sampled_fields(frame: VideoFrame) -> tuple[_Luma, _Luma]:
    """Luma of the top and of the bottom field. Columns are picked, which takes a quarter of the time of scaling."""
    stored = stored_planes(frame) or stored_planes(frame.reformat(format="yuv422p"))
    assert stored is not None
    luma = stored[0][0][: frame.height // 2 * 2, :: math.ceil(frame.width / _COLUMNS)]
    top, bottom = (eight_bits(np.ascontiguousarray(luma[first::2]), stored[1]) for first in (0, 1))
    return top, bottom


def _combed(top: _Luma, bottom: _Luma) -> _Luma:
    """Mask of the pixels where four rows of the top field are all brighter, or all darker, than the three between them.

    The seven rows are symmetric about the middle one. Else a slow tilt over fine texture would favor one weave.
    """
    top_brighter = cv2.subtract(_of_rows(np.minimum, top, 4), _of_rows(np.maximum, bottom[:-1], 3))
    bottom_brighter = cv2.subtract(_of_rows(np.minimum, bottom[:-1], 3), _of_rows(np.maximum, top, 4))
    return _is_large(cv2.max(top_brighter, bottom_brighter))


def _of_rows(extreme: np.ufunc, field: _Luma, count: int) -> _Luma:
    """Of every run of three or four rows."""
    pairs = extreme(field[:-1], field[1:])
    result: _Luma = extreme(pairs[: 2 - count], pairs[count - 2 :])
    return result


def _is_large(difference: cv2.typing.MatLike) -> _Luma:
    return (difference > _LEVELS).view(np.uint8)


def _first_field(top: _Luma, bottom: _Luma, next_top: _Luma, next_bottom: _Luma) -> Field | None:
    """The field that was taken first, if the frame is combed by motion."""
    changing = _is_large(cv2.max(cv2.absdiff(top, next_top), cv2.absdiff(bottom, next_bottom)))[1:-2]
    weaves = _combed(top, bottom), _combed(next_top, bottom), _combed(top, next_bottom)
    own, top_first, bottom_first = (cv2.countNonZero(weave & changing) for weave in weaves)
    if own < _LEAST_CHANGING * cv2.countNonZero(weaves[0]):
        return None
    near, far = sorted((top_first, bottom_first))
    is_combed = own > max(_LEAST_AREA * top.size, _OWN_TO_NEAR * near)
    is_ordered = far > max(_FAR_TO_NEAR * near, _FAR_TO_OWN * own, near + _NOISE_SIGMAS * math.sqrt(near + far))
    if not (is_combed and is_ordered):
        return None
    return "top" if top_first < bottom_first else "bottom"
