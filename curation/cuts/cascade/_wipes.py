"""Wipes, irises and pushes, also between shots that move too much for `bursts`.

An edge crosses the frame, so each pixel jumps once, at its own time. A fast pan does that too, but it keeps the
scene's colours, or changes them as much before and after.
"""

import cv2
import numpy as np

from curation.cuts.cascade.judge import Transition
from curation.cuts.pairs import colour_bins, halved, histogram

_REACH = 5  # steps on each side that a pixel's step is compared with, except the next: a soft edge takes two
_JUMP, _JUMP_LEVELS = 1.5, 8  # a jump exceeds this many times the largest of those, plus grey levels
_EDGE_AREA = 0.012  # fraction of the pixels that jump in each step of a wipe
_MIN_STEPS, _LONGEST_S = 4, 1.5
_MIN_AREA = 0.3  # fraction of the pixels that jump in all
_AT_ONCE = 0.5  # the most of them that jump in one step; more is a hard cut
_NOISE = 0.03  # distance between the colours of two frames of a calm shot
_RATIO = 2.8  # area times the change of colours, over that change beside it, that gives a confidence of 0.5


def wipes(thumbs: np.ndarray, rate_fps: float) -> list[Transition]:
    """Candidates among thumbs (N, THUMB_BYTES) of consecutive frames, weak ones too."""
    if len(thumbs) < 2 * _REACH:
        return []
    pixels = halved(thumbs).reshape(len(thumbs), -1)
    steps = cv2.absdiff(pixels[1:], pixels[:-1])
    others = cv2.dilate(steps, (np.abs(np.arange(-_REACH, _REACH + 1)) > 1).astype(np.uint8)[:, None])
    jumped = steps > cv2.convertScaleAbs(others, alpha=_JUMP, beta=_JUMP_LEVELS)
    areas = np.count_nonzero(jumped, 1) / pixels.shape[1]
    has_edge = cv2.morphologyEx((areas > _EDGE_AREA).astype(np.uint8), cv2.MORPH_CLOSE, np.ones((3, 1), np.uint8))
    found = []
    for first, last in np.flatnonzero(np.diff(np.pad(has_edge.ravel(), 1))).reshape(-1, 2).tolist():
        length = last - first
        area = jumped[first:last].any(0).mean()
        is_sweep = area >= _MIN_AREA and areas[first:last].max() <= _AT_ONCE * area
        if is_sweep and _MIN_STEPS <= length <= _LONGEST_S * rate_fps and min(first, len(steps) - last) >= length // 2:
            frames = [max(0, first - length), first, last, min(last + length, len(thumbs) - 1)]
            colours = np.array([histogram(each) for each in colour_bins(thumbs[frames])])
            before, across, after = 1 - (colours[:-1] * colours[1:]).sum(1)
            odds = float(area * across / (max(before, after) + _NOISE) / _RATIO) ** 2
            found.append(Transition("gradual", first + 1, last, odds / (1 + odds)))
    return found
