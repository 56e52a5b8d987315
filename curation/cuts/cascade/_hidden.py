"""Cuts hidden by a flash, a whip or a blur.

Each of these effects takes the detail out of a few frames. Without those frames, the networks see a plain cut or one
shot. A gap in fast motion looks like a cut too, so a gap of the same length is also tried on each side.
"""

import cv2
import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from curation.cuts.cascade import verify
from curation.cuts.cascade.judge import Transition
from curation.cuts.pairs import luma

_REACH_S = 0.3  # from the middle of an effect to the shots
_HIDDEN = 0.5  # the largest fraction of the shots' detail that an effect leaves
_RESTORED = 0.8  # fraction of a shot's detail at which the effect has ended
_NOISE = 0.2  # grey levels between neighbouring pixels
_MIN_SHOT_FRAMES = 4


def hidden_cuts(thumbs: np.ndarray, rate_fps: float) -> list[Transition]:
    """Candidates among thumbs (N, THUMB_BYTES) of consecutive frames, weak ones too."""
    found = []
    for start, end in _losses_of_detail(thumbs, max(2, round(_REACH_S * rate_fps))):
        shots = thumbs[:start][::-1], thumbs[end:]
        if min(map(len, shots)) > _MIN_SHOT_FRAMES and (cut := _cut_without(thumbs, start, end)):
            stop = _MIN_SHOT_FRAMES + end - start
            motion = max(_cut_without(shot, _MIN_SHOT_FRAMES, min(stop, len(shot) - 1)) for shot in shots)
            found.append(Transition("gradual", start, end, cut * (1 - motion)))
    return found


def detail(thumbs: np.ndarray) -> np.ndarray:
    """(N, 2) mean difference of neighbouring pixels across and down. A whip smears the image in one direction only."""
    light = luma(thumbs)
    neighbours = (light[:, :, 1:], light[:, :, :-1]), (light[:, 1:], light[:, :-1])
    differences = (cv2.absdiff(*(each.reshape(len(light), -1) for each in pair)) for pair in neighbours)
    return np.hstack([cv2.reduce(each, 1, cv2.REDUCE_AVG, dtype=cv2.CV_32F) for each in differences]) + _NOISE


def _losses_of_detail(thumbs: np.ndarray, reach: int) -> list[tuple[int, int]]:
    """The first and the end frame of each."""
    details = detail(thumbs)
    most = sliding_window_view(np.pad(details, ((reach, reach), (0, 0)), "edge"), reach + 1, 0).max(2)
    before, after = most[:-reach], most[reach:]
    left = details / np.minimum(before, after)
    least, found = left.min(1), []
    for k in np.flatnonzero(least < _HIDDEN).tolist():
        low = max(0, k - reach)
        if low + least[low : k + reach + 1].argmin() == k:
            axis = left[k].argmin()
            start = k + 1 - int(np.argmax(details[k::-1, axis] >= _RESTORED * before[k, axis]))
            found.append((start, k + int(np.argmax(details[k:, axis] >= _RESTORED * after[k, axis]))))
    return found


def _cut_without(thumbs: np.ndarray, start: int, end: int) -> float:
    """The confidence of a hard cut where the frames [start, end) are left out."""
    before = thumbs[max(0, start - verify.SHOT_FRAMES) : start]
    return verify.hard_cut(np.concatenate([before, thumbs[end : end + verify.SHOT_FRAMES]]), len(before))
