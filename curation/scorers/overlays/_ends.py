"""The first and last frames that a clip may be delivered with. Image-to-video training is conditioned on them.

They mostly lie between the 2 fps frames, and decoding them again is slow. So one joins the search only if its tiny copy
has detail that the nearest searched frame lacks: 15 % of them do, and 95 % of those in which an overlay has appeared.
"""

from collections.abc import Callable
from typing import NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays._repair import Timeline
from curation.scorers.overlays.bars import Luma

_WORD = 13, 3  # pixels of a tiny frame
_REACH = np.ones((11, 11), np.uint8)  # how far the scene's own detail may move
_GROWTH, _NEW_LEVELS = 1.4, 4.0  # new detail exceeds so many times the old one by so much


class AllFrames(NamedTuple):
    """Every frame of a clip: its tiny copy, and a function that decodes those with the given numbers."""

    run: Luma
    decode: Callable[[NDArray[np.int64]], Luma]


def with_ends(frames: Luma, timeline: Timeline, clip: AllFrames) -> tuple[Luma, Timeline]:
    """Return the frames to search and their timeline, with the ends of the clip and of its unflawed parts."""
    searched, flawed = timeline.numbers, [flaw.frames for flaw in timeline.flawed]
    ends = {0, len(clip.run) - 1, *(each.start - 1 for each in flawed), *(each.stop for each in flawed)}
    delivered = [end for end in sorted(ends) if end in timeline.whole and not any(end in each for each in flawed)]
    new = [end for end in delivered if _has_more(clip.run[end], clip.run[searched[abs(searched - end).argmin()]])]
    if not new or (decoded := clip.decode(np.array(new))).shape != (len(new), *frames.shape[1:]):
        return frames, timeline
    numbers = np.concatenate([searched, new])
    return np.concatenate([frames, decoded])[numbers.argsort()], timeline._replace(numbers=np.sort(numbers))


def _has_more(frame: Luma, other: Luma) -> bool:
    return bool((_strokes(frame) - _GROWTH * cv2.dilate(_strokes(other), _REACH)).max() > _NEW_LEVELS)


def _strokes(frame: Luma) -> NDArray[np.float32]:
    """Return how much upright detail each place has, as letters do."""
    levels = frame.astype(np.float32)
    return np.asarray(cv2.blur(np.abs(levels - cv2.blur(levels, (3, 1))), _WORD), np.float32)
