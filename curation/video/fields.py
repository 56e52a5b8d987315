"""Film whose frames hold two fields, taken one after the other: shown as one picture, all that moves is combed.

Cameras, and most stations, also mark film as interlaced whose fields were taken at once. Only the pictures tell.
"""

import bisect
import dataclasses
import functools
import math
import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from weakref import WeakKeyDictionary

import cv2
import numpy as np
from av.video.frame import VideoFrame
from numpy.typing import NDArray

from curation.video.decode import decode
from curation.video.info import VideoInfo
from curation.video.raw_frames import Filter, eight_bits, stored_planes
from curation.video.telecine import FIELDS, Cadence, Field, FieldChanges

JUDGE = "idet"
"""Who says whether film is interlaced: ffmpeg's filter."""
_PROGRESSIVE = 1  # of libav's AVFieldOrder; 0 is unknown, as in DV
_WITHOUT_FIELDS = ("vp8", "vp9", "av1")
_STRETCHES, _FRAMES = 8, 10  # that are looked at, spread over the film
_VIDEO_FPS = 30 / 1.001  # what film is telecined to
_RATE_OFF = 0.03  # a clock in milliseconds is off by this much
_TELECINED, _TELECINED_SHARE = 2, 0.1  # stretches from which on every frame is looked at: in many too little moves
_DEINTERLACED = "mode=send_frame:parity=auto:deint=interlaced"
_FORCED = {"top": "mode=send_frame:parity=tff:deint=all", "bottom": "mode=send_frame:parity=bff:deint=all"}

_given_cadences = WeakKeyDictionary[VideoInfo, Cadence]()


@dataclass(frozen=True)
class Fields:
    """What the fields of a film's frames are."""

    interlaced: bool = False  # most of the film that moves is combed
    telecined: Field | None = None  # a good part of it was film at 24 pictures a second; the field that comes first


def is_interlaced(info: VideoInfo) -> bool:
    """Whether most of the film that moves is combed. Costs nothing where the film says that it is progressive."""
    return fields(info).interlaced


def _once[Found](look: Callable[[VideoInfo], Found]) -> Callable[[VideoInfo], Found]:
    """The same, remembered for as long as the film's index is in use."""
    known = WeakKeyDictionary[VideoInfo, Found]()

    @functools.wraps(look)
    def remembered(info: VideoInfo) -> Found:
        if info not in known:
            known[info] = look(info)
        return known[info]

    return remembered


@_once
def fields(info: VideoInfo) -> Fields:
    """What the pictures tell, in a few stretches. Costs nothing where the film says that it is progressive.

    Where `combed` frames were found without a flag, it also tells whether they are telecine.
    """
    stated = Fields()
    if info.field_order != _PROGRESSIVE and info.codec not in _WITHOUT_FIELDS:
        starts = np.linspace(0, max(0, info.frames - _FRAMES), _STRETCHES).astype(np.int64)
        stated = _examined(info, starts, needs_flags=info.field_order == 0)
    if stated.telecined or not info.combed:
        return stated
    combed = np.array([number for number, _ in info.combed])
    starts = combed[np.linspace(0, len(combed) - 1, _STRETCHES).astype(np.int64)]
    return Fields(stated.interlaced, _examined(info, starts, needs_flags=False).telecined)


def combed_part(info: VideoInfo, start: int, end: int) -> VideoInfo:
    """The video as its frames [start, end) are to be treated: as interlaced if any of them is among `combed`."""
    if not info.combed:
        return info
    inside = info.combed[bisect.bisect_left(info.combed, (start,)) : bisect.bisect_left(info.combed, (end,))]
    return dataclasses.replace(info, combed=inside, interlaced=info.interlaced or bool(inside))


def _examined(info: VideoInfo, starts: np.ndarray, *, needs_flags: bool) -> Fields:
    """By the stretches from these frames on. `needs_flags`: one frame without the flag makes it progressive."""
    wanted = np.unique(np.minimum(starts[:, None] + np.arange(_FRAMES), info.frames - 1))
    judges, stretches = list[_Judge](), list[FieldChanges]()
    # Parts of a film may have other rates: DVDs join telecined film to film that only says how to show it as video.
    at_video_rate = np.abs(np.diff(info.times_s) * _VIDEO_FPS - 1) < _RATE_OFF
    last = -1
    for number, frame in decode(info, wanted):
        if needs_flags and not frame.interlaced_frame:
            return Fields()
        if number in info.breaks:
            last = -2
        if not judges or number != last + 1:
            judges.append(_Judge())
        judges[-1].see(frame)
        if at_video_rate[number : number + 1].any():
            if not stretches or number != last + 1 or len(stretches[-1]) == 2 * _FRAMES:
                stretches.append(FieldChanges())
            stretches[-1].see(frame)
        last = number
    interlaced = sum(each.combed for each in judges) > sum(each.whole for each in judges)
    firsts = [each.first_field() for each in stretches]
    first = max(FIELDS, key=firsts.count)
    telecined = firsts.count(first) >= max(1, min(_TELECINED, len(stretches)), _TELECINED_SHARE * len(stretches))
    return Fields(interlaced or telecined, first if telecined else None)


@_once
def cadence(info: VideoInfo) -> Cadence | None:
    """What each frame of telecined film gives, for which all of it is decoded; None of other film."""
    first = fields(info).telecined
    if first is None or info in _given_cadences:
        return _given_cadences.get(info)
    changes, numbers = FieldChanges(), list[int]()
    for number, frame in decode(info, loop_filter=False):
        changes.see(frame)
        numbers.append(number)

    def of_film(values: np.ndarray) -> np.ndarray:
        """With zeros for frames that cannot be decoded."""
        whole = np.zeros(info.frames, values.dtype)
        whole[numbers] = values
        return whole

    return Cadence(*map(of_film, dataclasses.astuple(changes.cadence(first))))


def remember_cadence(info: VideoInfo, found: Cadence) -> None:
    """Take the `cadence` that another process has found."""
    _given_cadences[info] = found


class _Judge:
    """Counts the combed frames of a stretch, with ffmpeg's idet. Frames in which nothing moves are neither."""

    def __init__(self) -> None:
        self.combed = self.whole = 0.0
        self._filter: Filter | None = None

    def see(self, frame: VideoFrame) -> None:
        self._filter = self._filter or Filter(frame, JUDGE)
        for seen in self._filter.push(frame):
            count = {
                name: float(seen.metadata[f"lavfi.idet.multiple.{name}"]) for name in ("tff", "bff", "progressive")
            }
            self.combed, self.whole = count["tff"] + count["bff"], count["progressive"]


class Deinterlacer:
    """Makes one whole picture of the two fields of each frame (bwdif), at the frame's own time."""

    def __init__(self, combed: Sequence[tuple[int, Field]] = ()) -> None:
        """With `VideoInfo.combed`, all frames are deinterlaced in its usual field order, flagged or not."""
        self._options = _DEINTERLACED
        if combed:
            self._options = _FORCED[statistics.mode(first for _, first in combed)]
        self._filter: Filter | None = None
        self._pts: list[int] = []

    def push(self, frame: VideoFrame | None) -> list[VideoFrame]:
        """What comes out when a frame goes in: it needs the next one, and None at the end."""
        if frame is not None:
            self._filter = self._filter or Filter(frame, "bwdif", self._options)
            assert frame.pts is not None
            self._pts.append(frame.pts)
        made = [] if self._filter is None else self._filter.push(frame)
        for each in made:
            each.pts = self._pts.pop(0)
        return made


# ----------------------------------------------------------------------------------------------------------------------
# Finds combing that no flag announces, in the frames that shot detection decodes anyway.
#
# Fine stripes, text and line art have rows that alternate too. What sets two fields apart is time. Weave a frame's
# fields with those of the next frame, and count the combed pixels among those that change:
#
#                       own fields   second, and next first   first, and next second
#     progressive       0 apart      1 frame apart            1 frame apart
#     interlaced        1/2          1/2                      3/2
#
# So only interlaced or telecined frames have a near weave that is about as combed as they are, and a far one that is
# clearly worse. Which of the two weaves is the near one gives the field order.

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
