"""Film whose frames hold two fields, taken one after the other: shown as one picture, all that moves is combed.

Cameras, and most stations, also mark film as interlaced whose fields were taken at once. Only the pictures tell.
"""

import bisect
import dataclasses
import functools
import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeVar
from weakref import WeakKeyDictionary

import numpy as np
from av.video.frame import VideoFrame

from curation.video.decode import decode
from curation.video.filter import Filter
from curation.video.info import VideoInfo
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

_Found = TypeVar("_Found")
_given_cadences = WeakKeyDictionary[VideoInfo, Cadence]()


@dataclass(frozen=True)
class Fields:
    """What the fields of a film's frames are."""

    interlaced: bool = False  # most of the film that moves is combed
    telecined: Field | None = None  # a good part of it was film at 24 pictures a second; the field that comes first


def is_interlaced(info: VideoInfo) -> bool:
    """Whether most of the film that moves is combed. Costs nothing where the film says that it is progressive."""
    return fields(info).interlaced


def _once(look: Callable[[VideoInfo], _Found]) -> Callable[[VideoInfo], _Found]:
    """The same, remembered for as long as the film's index is in use."""
    known = WeakKeyDictionary[VideoInfo, _Found]()

    @functools.wraps(look)
    def remembered(info: VideoInfo) -> _Found:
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
