"""Dissolves that the networks miss: in a part of the frame, as in a collage, or between shots of the same colours.

In the middle of a dissolve, a pixel is the mean of its values before and after. In slow motion it is too, but there
the image keeps its detail, while the mean of two unrelated images has half of their energy.
"""

import cv2
import numpy as np

from curation.cuts.cascade.judge import Transition
from curation.cuts.pairs import halved, luma

_HALVES_S = (0.2, 0.45, 0.9)  # from the middle to the frames that it is compared with
_SLOW_S = 0.7
_CHANGED = 16  # grey levels between those
_OFF_MIDDLE = 0.2  # fraction of that change by which a blended pixel may miss their mean
_MIN_AREA = 0.2  # fraction of the frame that is blended; a title takes less
_OF_CHANGED = 0.5  # fraction of the changed pixels that are blended
_ENERGY = 0.7  # the most of the detail's energy that a blend keeps; motion kept 0.78 and more
_UNEXPLAINED = 0.8  # the most by which its detail misses the mean, over the detail's change


def blends(thumbs: np.ndarray, rate_fps: float) -> list[Transition]:
    """Candidates among thumbs (N, THUMB_BYTES) of consecutive frames. Their confidence is the area that is blended."""
    small, found = halved(thumbs), list[Transition]()
    pixels = small.reshape(len(small), -1)
    for half in sorted({max(2, round(each * rate_fps)) for each in _HALVES_S}):
        if len(pixels) <= 2 * half:
            break
        before, middle, after = pixels[: -2 * half], pixels[half:-half], pixels[2 * half :]
        changes = cv2.absdiff(before, after)
        off_middle = cv2.absdiff(middle, cv2.addWeighted(before, 0.5, after, 0.5, 0))
        changed = changes > _CHANGED
        blended = changed & (off_middle < cv2.convertScaleAbs(changes, alpha=_OFF_MIDDLE))
        counts = np.count_nonzero(blended, 1)
        areas = counts / pixels.shape[1]
        is_blend = (areas >= _MIN_AREA) & (counts >= _OF_CHANGED * np.count_nonzero(changed, 1))
        for first, stop in np.flatnonzero(np.diff(np.pad(is_blend, 1))).reshape(-1, 2).tolist():
            k = first + int((changes[first:stop] * blended[first:stop]).sum(1).argmax())
            # Around a shorter dissolve, the slowest comparison would only cost more frames.
            is_known = half > _SLOW_S * rate_fps and any(each.start <= k + half < each.end for each in found)
            if not is_known and _mixes_detail(thumbs[k : k + 2 * half + 1 : half], blended[k].reshape(small.shape[1:])):
                found.append(Transition("gradual", first + 1, stop - 1 + 2 * half, float(areas[k])))
    return found


def _mixes_detail(three: np.ndarray, blended: np.ndarray) -> bool:
    """Whether the second of three thumbs has the mean of the others' detail where it is `blended` (18, 32)."""
    inside = blended.repeat(2, 0).repeat(2, 1)
    a, middle, b = ((each - cv2.blur(each, (5, 5)))[inside] for each in luma(three).astype(np.float32))
    is_weaker = 2 * middle @ middle < _ENERGY * (a @ a + b @ b)
    return bool(is_weaker and np.linalg.norm(2 * middle - a - b) < _UNEXPLAINED * np.linalg.norm(a - b))
