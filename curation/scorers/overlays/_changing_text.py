"""Text that appears, changes or goes, as captions do that come word by word.

The network looks for what lasts, and such a word may show in only one of the frames that it sees. The tiny copies of
all frames show when and where it comes, because the scene around it moves on as before.
The constants were chosen on the tuning part of tests/benchmarks/clean_clips/clean.py and of clean_footage.py.
"""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import cv2
import numpy as np

from curation.scorers.overlays._regions import FindText, read_lines
from curation.scorers.overlays._repair import LIKELY, Overlay, Timeline
from curation.scorers.overlays.bars import Luma, Rect

_REACH = 4  # steps on each side that a step is compared with; bridges repeated frames
_TIMES, _LEVELS = 1.5, 12  # a pixel jumps if its step exceeds so many times those, plus grey levels
_WORD = 9, 3  # pixels of a tiny frame
_DENSE = 0.33  # fraction of a word's pixels that jump
_FEWEST_PX = 24  # that jump in a tiny frame
_ALONE = 0.5  # of the jumping pixels lie in the changed line; a cut or a flash has them everywhere
_HIGHEST, _FLAT = 0.25, 1.5  # a changed word's height over the frame's, and its width over its height
_MOST_READ = 3  # sudden changes of a clip
_READ_FRAMES = 3  # on each side of a change; the nearest may show a pause between two captions
_STROKES = 6  # mean levels between neighbouring pixels of a change; lines had 7.6 or more, and 2 of 3 others less
_AROUND_PX = 16  # above and below a change
_COVERED = 0.8  # of a change, by a known overlay
_IN_LINE = 0.4  # of a change, by a line of text
_LEVEL = 0.25  # of its height: how far the top and bottom of the next caption may lie from its own
_PROBABILITY = 0.9
_MARGIN_PX = 5  # the outline and the shadow of a caption lie outside the box that PP-OCR gives


class _Change(NamedTuple):
    """Where the image has changed suddenly, and the number of the first frame after that."""

    box: Rect
    frame: int


@dataclass(frozen=True)
class ChangingText:
    """The search in one clip.

    Attributes:
        frames: those with the timeline's `numbers`.
        read_text: finds only lines whose characters can be read. In a flat band, a hand or a face passes for a line.
    """

    frames: Luma
    timeline: Timeline
    picture: Rect
    read_text: FindText

    def at_sudden_changes(self, run: Luma, known: Sequence[Overlay]) -> list[Overlay]:
        """Return the lines that come or go at once, and that the `known` overlays do not cover.

        Args:
            run: tiny copies of all the clip's frames.
        """
        found: list[Overlay] = []
        changes = sorted(_changes(run, self.frames.shape[1:]), key=lambda change: -change.box.area)
        inside = (each for each in changes if 2 * each.box.within(self.picture).area > each.box.area)
        unknown = (each for each in inside if not _is_covered(each, (*known, *found)))
        for box, first in itertools.islice(unknown, _MOST_READ):
            after = int(np.searchsorted(self.timeline.numbers, first))
            found += self._lines(box, self.frames[:after][::-1], range(first))
            found += self._lines(box, self.frames[after:], range(first, self.timeline.whole.stop))
        return found

    def _lines(self, changed: Rect, frames: Luma, during: range) -> list[Overlay]:
        """Return the lines that fill much of a box, in the first of these frames that has any."""
        band = changed.grown(self.picture.width, _AROUND_PX).within(self.picture)
        for distance, frame in enumerate(frames[:_READ_FRAMES]):
            if not _has_strokes(changed.of(frame)):
                continue
            lines = [line.moved(band.left, band.top) for line in read_lines(band.of(frame), self.read_text)]
            if distance:  # text of the scene may have moved there meanwhile
                lines = [line for line in lines if _is_level(line, changed)]
            if sum(line.within(changed).area for line in lines) >= _IN_LINE * changed.area:
                boxes = (line.grown(_MARGIN_PX, _MARGIN_PX) for line in lines if line.within(changed).area)
                return [Overlay(box.within(self.picture), _PROBABILITY, (during,)) for box in boxes]
        return []


def _has_strokes(image: Luma) -> bool:
    """Return whether it may show letters, which takes a thousandth of the time of OCR."""
    return bool(np.abs(np.diff(image.astype(np.int16))).mean() >= _STROKES)


def _is_level(line: Rect, changed: Rect) -> bool:
    return max(abs(line.top - changed.top), abs(line.bottom - changed.bottom)) <= _LEVEL * changed.height


def _is_covered(change: _Change, overlays: Sequence[Overlay]) -> bool:
    around = range(change.frame - 1, change.frame + 1)
    boxes = (each.box for each in overlays if each.probability >= LIKELY and each.shows_in(around))
    return any(change.box.within(box).area >= _COVERED * change.box.area for box in boxes)


def _changes(run: Luma, shape: tuple[int, ...]) -> Iterator[_Change]:
    """Yield the sudden changes that are confined to a flat box, in pixels of frames of this shape."""
    if len(run) <= 2 * _REACH:
        return
    count, height, width = run.shape
    rows = np.ascontiguousarray(run).reshape(count, -1)
    steps = cv2.absdiff(rows[1:], rows[:-1])
    others = cv2.dilate(steps, (np.arange(-_REACH, _REACH + 1) != 0).astype(np.uint8)[:, None])
    has_jumped = steps > cv2.convertScaleAbs(others, alpha=_TIMES, beta=_LEVELS)
    scale = np.tile(np.divide(shape[::-1], (width, height)), 2)
    for step in np.flatnonzero(np.count_nonzero(has_jumped, axis=1) >= _FEWEST_PX).tolist():
        jumps = has_jumped[step].reshape(height, width)
        is_dense = cv2.blur(jumps.astype(np.float32), _WORD) > _DENSE
        _, _, parts, _ = cv2.connectedComponentsWithStats(is_dense.view(np.uint8))
        if len(parts) == 1:  # only the background
            continue
        x, y, across, down, _ = max(parts[1:].tolist(), key=lambda part: part[cv2.CC_STAT_AREA])
        is_alone = jumps[max(0, y - 1) : y + down + 1].sum() >= _ALONE * jumps.sum()
        if is_alone and down <= min(across / _FLAT, _HIGHEST * height):
            edges = (scale * (x, y, x + across, y + down)).round().astype(int)
            yield _Change(Rect(*edges.tolist()), step + 1)
