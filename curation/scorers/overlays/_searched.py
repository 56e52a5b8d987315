"""Which frames of a clip are searched for overlays: some evenly spaced ones, and others that show something new.

These are the 2 fps frames in between, and the first and last frames that the clip may be delivered with, on which
image-to-video training is conditioned. A frame shows something new if its tiny copy has detail that the searched frames
beside it lack: 15 % of the ends do, and 95 % of the frames in which an overlay has appeared.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotDecode
from curation.scorers.overlays._repair import Timeline
from curation.scorers.overlays.bars import Luma, evenly

_EVEN, _MOST_BETWEEN = 16, 4
_WORD = 13, 3  # pixels of a tiny frame
_REACH = np.ones((11, 11), np.uint8)  # how far the scene's own detail may move
_GROWTH, _NEW_LEVELS = 1.4, 4.0  # new detail exceeds so many times the old one by so much


class AllFrames(NamedTuple):
    """Every frame of a clip: its tiny copy, and a function that decodes those with the given numbers."""

    run: Luma
    decode: Callable[[NDArray[np.int64]], Luma]


def searched_frames(frames: Luma, timeline: Timeline, clip: AllFrames | None) -> tuple[Luma, Timeline]:
    """Return the frames to search and their timeline, from a clip's 2 fps frames."""
    chosen = dict(zip(evenly(timeline.numbers, _EVEN).tolist(), evenly(frames, _EVEN), strict=True))
    if clip:
        novelty = {at: _novelty(clip.run, number, list(chosen)) for at, number in enumerate(timeline.numbers)}
        newest = sorted(novelty, key=novelty.__getitem__, reverse=True)[:_MOST_BETWEEN]
        chosen |= {int(timeline.numbers[at]): frames[at] for at in newest if novelty[at] > _NEW_LEVELS}
        ends = [end for end in _ends(timeline) if _novelty(clip.run, end, list(chosen)) > _NEW_LEVELS]
        with suppress(CannotDecode):  # the other frames still say much
            if ends and (decoded := clip.decode(np.array(ends))).shape == (len(ends), *frames.shape[1:]):
                chosen |= zip(ends, decoded, strict=True)
    numbers = sorted(chosen)
    return np.stack([chosen[number] for number in numbers]), timeline._replace(numbers=np.array(numbers))


def _ends(timeline: Timeline) -> list[int]:
    """Return the first and last frames of the clip, and of its parts without a flaw."""
    flawed = [flaw.frames for flaw in timeline.flawed]
    ends = {0, timeline.whole[-1], *(each.start - 1 for each in flawed), *(each.stop for each in flawed)}
    return [end for end in sorted(ends) if end in timeline.whole and not any(end in each for each in flawed)]


def _novelty(run: Luma, number: int, searched: Sequence[int]) -> float:
    """Return by how many levels a frame's detail exceeds that of the searched frames before and after it."""
    if number in searched:
        return 0.0
    before, after = [each for each in searched if each < number], [each for each in searched if each > number]
    beside = [*sorted(before)[-1:], *sorted(after)[:1]]
    known = cv2.dilate(np.max([_strokes(run[each]) for each in beside], axis=0), _REACH)
    return float((_strokes(run[number]) - _GROWTH * known).max())


def _strokes(frame: Luma) -> NDArray[np.float32]:
    """Return how much upright detail each place has, as letters do."""
    levels = frame.astype(np.float32)
    return np.asarray(cv2.blur(np.abs(levels - cv2.blur(levels, (3, 1))), _WORD), np.float32)
