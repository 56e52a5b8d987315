"""Film that was telecined: 24 pictures a second became 60 fields, each picture two of them and three in turn.

    pictures     A  A   B  B   B  C   C  D   D  D        the first field of a frame, and its second
    position      0      1      2      3      4          of the frame in the cycle

Two frames of five are combed, and no frame holds the whole of C. Undone, the cycle gives its four pictures back: the
frame at 2 is left out, and that at 3 takes its second field from the one before. Where a cycle begins, the fields tell:
those of one picture differ by noise alone.
"""

from dataclasses import dataclass
from functools import cached_property
from typing import Literal

import cv2
import numpy as np
from av.video.frame import VideoFrame

from curation.video.raw_frames import Filter, eight_bits, row_bytes, stored_planes

Field = Literal["top", "bottom"]
FIELDS: tuple[Field, ...] = ("top", "bottom")

CYCLE = 5
_REPEATS, _SPLIT = 2, 3  # positions: a first field again, and a picture whose second field is in the frame before
_COLUMNS, _BLOCKS = 160, (16, 8)  # blocks across and down, as what moves may be small
_NOISE = 4.0  # grey levels by which blocks of one picture differ at most, or nearly so
_CONTRADICTED = 0.5  # share of a frame's change that its position does not allow
_BREAK = 2.0  # contradictions that it takes to believe that a cycle was broken off, as by an edit
_MOVING = 2.0  # frames that speak against any cycle, on average, where enough moves to tell
_SURELY_AGAINST = 0.25  # share of these that may speak against a cycle that surely is there
_MOST_AGAINST, _FEW = 0.35, 2  # the same where one is known to be in the film, or so many frames in any case
_AROUND = 15  # frames on either side of one that say whether it is film


@dataclass(frozen=True)
class Cadence:
    """What consecutive frames give. Arrays with one entry a frame, of bool where nothing else is said."""

    new: np.ndarray  # a picture that no frame before gives, both fields of which are there
    split: np.ndarray  # a picture, new or not, whose second field is in the frame before
    again: np.ndarray  # the picture of the frame before once more
    mixed: np.ndarray  # as stored, it holds a field of the picture that comes next
    against: np.ndarray  # its fields do not change as they should in telecined film
    by_chance: np.ndarray  # float: the share of the cycle's positions where they would not

    @cached_property
    def needless(self) -> np.ndarray:
        """Frames that show a picture again, in telecined film, not in video that it is joined to."""
        window = np.ones(2 * _AROUND + 1)
        against, by_chance = (np.convolve(each, window, "same") for each in (self.against, self.by_chance))
        return self.again & (against <= np.maximum(_FEW, _MOST_AGAINST * by_chance))

    def holds(self, start: int, end: int) -> bool:
        """Whether the frames [start, end) are telecined film, and not video that it is joined to."""
        return bool(self.against[start:end].sum() <= max(_FEW, _MOST_AGAINST * self.by_chance[start:end].sum()))


class FieldChanges:
    """What changes from field to field of consecutive frames, of which only numbers are kept."""

    def __init__(self) -> None:
        self._before: tuple[np.ndarray, np.ndarray, np.ndarray] | None = None
        self._rows: list[list[float]] = []

    def __len__(self) -> int:
        return len(self._rows)

    def see(self, frame: VideoFrame) -> None:
        """Take in the next frame."""
        top, bottom = _fields(frame)
        own = _combed(top, bottom)
        row = [0.0] * 8
        if self._before is not None and self._before[0].shape == top.shape:
            top_before, bottom_before, own_before = self._before
            row = [float(_blocks(cv2.absdiff(*each)).max()) for each in ((top, top_before), (bottom, bottom_before))]
            for across in (_combed(top, bottom_before), _combed(top_before, bottom)):
                row += [_worse(across, own), _worse(own, across), _worse(own_before, across)]
        self._rows.append(row)
        self._before = top, bottom, own

    def first_field(self) -> Field | None:
        """The field that comes first, where enough moves in two cycles or more to say that this is telecined film."""
        for first in FIELDS if self._rows else ():
            speaks = self._against(first) > _CONTRADICTED
            position = _likeliest(self._against(first))
            any_other = speaks.mean(0).sum()  # frames that speak against a cycle, on average
            if any_other >= _MOVING and speaks[position, np.arange(len(position))].sum() <= _SURELY_AGAINST * any_other:
                return first
        return None

    def cadence(self, first: Field) -> Cadence:
        """The likeliest, whether this is telecined film or not."""
        against = self._against(first)
        position, frames = _likeliest(against), np.arange(len(self._rows))
        fits = against <= _CONTRADICTED
        allowed, one_picture = fits[position, frames], fits[0]
        goes_on = np.diff(position) % CYCLE == 1
        steady = np.append(True, goes_on) & np.append(goes_on, True)
        split = (position == _SPLIT) & allowed & (frames > 0)
        repeated = (position == _REPEATS) & (allowed | (steady & one_picture)) & (frames > 0)
        return Cadence(
            # Where the cycle breaks off, as after an edit, a frame gives a picture if its own fields are one.
            new=split | (one_picture & ~repeated),
            split=split | (repeated & allowed),
            again=repeated,
            mixed=((position == _REPEATS) | (position == _SPLIT)) & allowed,
            against=~allowed,
            by_chance=(~fits).mean(0),
        )

    def _against(self, first: Field) -> np.ndarray:
        """(CYCLE, frames) from 0 to 1: what speaks against each position."""
        rows = np.array(self._rows)
        changes, (joined, apart, apart_before) = (
            (rows[:, :2].T, rows[:, 2:5].T) if first == "top" else (rows[:, 1::-1].T, rows[:, 5:].T)
        )
        scale = changes.max(0) + _NOISE
        share = lambda levels: np.clip(levels / scale, 0, 1)  # noqa: E731
        own = np.maximum(share(apart), np.append(share(apart_before)[1:], 0))  # against both fields being one picture
        first_changes, second_changes = share(changes)
        repeats = np.maximum(first_changes, share(joined))
        # Two pictures may be alike: that only the second field changes hints at a repeated one, and proves nothing.
        split = np.maximum(share(joined), (second_changes - first_changes).clip(0) * _CONTRADICTED)
        return np.stack([own, own, repeats, split, np.maximum(own, second_changes)])


class Weaver:
    """Gives the pictures of telecined film, one frame after another."""

    def __init__(self, first: Field) -> None:
        self._second = 1 if first == "top" else 0  # its first row
        self._before: tuple[int, VideoFrame | None] = -1, None
        self._progressive: Filter | None = None

    def push(self, number: int, frame: VideoFrame, *, split: bool) -> VideoFrame:
        """The picture of a frame. `split`: its second field is in the frame before, which must have been pushed."""
        (number_before, before), self._before = self._before, (number, frame)
        if self._progressive is None or before is None or _kind(before) != _kind(frame):
            self._progressive = Filter(frame, "setfield", "prog")
        (picture,) = self._progressive.push(frame)
        if split and before is not None and number == number_before + 1 and _kind(before) == _kind(frame):
            picture.make_writable()  # a copy, as the next frame may need the fields of this one
            for plane, plane_before in zip(picture.planes, before.planes, strict=True):
                rows, rows_before = row_bytes(plane), row_bytes(plane_before)
                used = min(rows.shape[1], rows_before.shape[1])  # either may be padded
                rows[self._second :: 2, :used] = rows_before[self._second :: 2, :used]
        return picture


def _kind(frame: VideoFrame) -> tuple[int, int, str]:
    return frame.width, frame.height, frame.format.name


def _likeliest(against: np.ndarray) -> np.ndarray:
    """The position of each frame: they follow each other, but for a few breaks. `against` is (CYCLE, frames)."""
    frames = against.shape[1]
    phases = (np.arange(CYCLE)[:, None] + np.arange(frames)) % CYCLE  # a phase is the position of the first frame
    costs = np.take_along_axis(against, phases, 0).T
    came_from = np.empty((frames, CYCLE), np.int8)
    total = np.zeros(CYCLE)
    stay = np.arange(CYCLE)
    for number in range(frames):
        best = int(total.argmin())
        breaks = total > total[best] + _BREAK
        came_from[number] = np.where(breaks, best, stay)
        total = np.where(breaks, total[best] + _BREAK, total) + costs[number]
    phase, position = int(total.argmin()), np.empty(frames, np.int64)
    for number in reversed(range(frames)):
        position[number] = phases[phase, number]
        phase = int(came_from[number, phase])
    return position


def _fields(frame: VideoFrame) -> tuple[np.ndarray, np.ndarray]:
    """Luma of the top and of the bottom field, all rows and fewer columns."""
    stored = stored_planes(frame) or stored_planes(frame.reformat(format="yuv422p"))
    assert stored is not None
    light = eight_bits(stored[0][0], stored[1])
    narrow = cv2.resize(light, (_COLUMNS, light.shape[0]))
    return narrow[: light.shape[0] // 2 * 2 : 2], narrow[1::2]


def _combed(top: np.ndarray, bottom: np.ndarray) -> np.ndarray:
    """How far the rows of the bottom field are from what lies between those of the top one, in blocks."""
    return _blocks(cv2.absdiff(bottom[:-1], cv2.addWeighted(top[:-1], 0.5, top[1:], 0.5, 0)))


def _blocks(change: np.ndarray) -> np.ndarray:
    """Means of blocks; the last rows are left out where they fill none, as whole blocks take a fifth of the time."""
    rows = max(1, len(change) // _BLOCKS[1]) * _BLOCKS[1]
    return cv2.resize(change[:rows], _BLOCKS, interpolation=cv2.INTER_AREA).astype(np.int16)


def _worse(one: np.ndarray, other: np.ndarray) -> float:
    """How much more combed the one is, at most; less what the other is where that is more combed."""
    more = one - other
    return max(0.0, float(more.max() + min(0, more.min())))
