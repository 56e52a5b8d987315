"""Whether a clip's first and last frames agree with its interior. Image-to-video is conditioned on the first one.

Whatever an editor's transition does, it changes the brightness, the detail or the pixels far faster than the shot
does. The constants were chosen on the tuning part of tests/benchmarks/clean_clips/clean.py.
"""

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays.bars import Luma

Changes = NDArray[np.float32]

TRIMMED_FROM = 2.5
"""The `end_change` from which an end is trimmed."""

_SETTLED = 1.3  # a transition has ended where its change falls below this
_END_S, _INTERIOR_S = 0.5, 1.5  # each end is compared with the interior beside it
_USUAL = 0.8  # a quantile of the interior's changes; a lower one would be that of repeated frames
_FAINT_S = 0.07  # for which a transition goes on too faintly to be measured
_FLAT_LEVELS = 0.5  # added to the detail, so that noise on a plain image is no large ratio
_NOISE = np.array([0.007, 0.008, 0.008, 0.027], np.float32)  # of each of `_changes`
_LEAST_CONTRAST = 10.0  # levels; below it, a plain image would make much of its noise
_SMALLEST_PX = 2
_DETAIL, _STAYING = 0.2, 0.7  # the fraction of an image that counts as its detail, and how much of that must stay
_SAME_LEVELS = 8
_ENTERING = 0.5  # of the largest change, which a subject that enters also makes at the border
_EXPOSURE = 0.1  # of the brightness, by which a camera adjusts to a subject that enters


def end_change(run: Luma, rate_fps: float) -> float:
    """Return how many times faster than its interior the worse end of these consecutive frames changes.

    It is at most `TRIMMED_FROM` where the scene stays, as when a subject enters it.
    """
    end, found = _frames(_END_S, rate_fps), []
    for side in (run, run[::-1]):
        change = float(_relative_changes(side, rate_fps)[:end].max(initial=0))
        found.append(TRIMMED_FROM if change > TRIMMED_FROM and _scene_stays(side[: end + 1]) else change)
    return max(found)


def _scene_stays(frames: Luma) -> bool:
    """Return whether most of the last frame's detail is in all the others, and what changes comes from a border.

    A sticker appears inside the image.
    """
    slopes = cv2.morphologyEx(frames[-1], cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8))
    is_detail = slopes >= np.quantile(slopes, 1 - _DETAIL)
    differences = frames.astype(np.float32) - frames[-1]
    exposures = np.median(differences, axis=(1, 2), keepdims=True)
    changes = np.abs(differences - exposures).max(axis=0)
    is_as_bright = np.abs(exposures).max() <= _EXPOSURE * frames[-1].mean()
    at_border = max(changes[[0, -1]].max(), changes[:, [0, -1]].max())
    stays = (changes[is_detail] <= _SAME_LEVELS).mean() >= _STAYING
    return bool(is_as_bright and stays and at_border >= _ENTERING * changes.max())


def settled_range(run: Luma, rate_fps: float) -> range:
    """Return the frames that remain if each end is trimmed until it agrees with the interior."""
    start, stop = 0, len(run)
    while True:
        first = _unsettled(run[start:stop], rate_fps)
        last = _unsettled(run[start + first : stop][::-1], rate_fps)
        if not first and not last:
            return range(start, stop)
        start, stop = start + first, stop - last


def _unsettled(side: Luma, rate_fps: float) -> int:
    """Return how many of the first frames belong to a transition."""
    changes = _relative_changes(side, rate_fps)
    sudden = np.flatnonzero(changes[: _frames(_END_S, rate_fps)] > TRIMMED_FROM)
    if not len(sudden):
        return 0
    count = int(sudden[-1]) + 1
    while changes[count : count + 2].max(initial=0) > _SETTLED:  # two, to bridge a repeated frame
        count += 1
    return count + _frames(_FAINT_S, rate_fps)


def _relative_changes(side: Luma, rate_fps: float) -> Changes:
    """Return the change from each of the first frames to the next, over the interior's. Empty without an interior."""
    end = _frames(_END_S, rate_fps)
    frames = side[:-end][: end + _frames(_INTERIOR_S, rate_fps)]
    if len(frames) < 2 * end or len(frames) < end + 2 or min(side.shape[1:]) < _SMALLEST_PX:
        return np.zeros(0, np.float32)
    changes = _changes(frames, contrast=max(float(frames[end::end].std()), _LEAST_CONTRAST))
    ratios = changes / (np.quantile(changes[end:], _USUAL, axis=0) + _NOISE)
    return np.asarray(np.sqrt(np.mean(ratios**2, axis=1)), np.float32)


def _changes(frames: Luma, contrast: float) -> Changes:
    """Return (N - 1, 4) steps of the brightness, of the log detail across and down, and of the pixels.

    The first and the last are fractions of the contrast, so that a dark scene counts like any other.
    """
    brightness = frames.mean(axis=(1, 2), dtype=np.float32) / contrast
    across = np.log(_distances(frames[:, :, 1:], frames[:, :, :-1]) + _FLAT_LEVELS)
    down = np.log(_distances(frames[:, 1:], frames[:, :-1]) + _FLAT_LEVELS)
    steps = np.abs(np.diff([brightness, across, down]))
    return np.vstack([steps, _distances(frames[1:], frames[:-1]) / contrast]).T


def _distances(images: Luma, others: Luma) -> Changes:
    return np.array([cv2.norm(a, b, cv2.NORM_L1) / a.size for a, b in zip(images, others, strict=True)], np.float32)


def _frames(seconds: float, rate_fps: float) -> int:
    return max(1, int(seconds * rate_fps + 0.5))
