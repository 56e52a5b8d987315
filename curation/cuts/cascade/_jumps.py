"""Jump cuts: the framing stays and time is missing, as when words are removed from an interview.

The networks see the same shot on both sides. What gives a jump cut away is that everything that moves takes one step
far larger than its steps before and after. When a subtitle appears, the rest of the frame moves on as before.

In a tutorial, hands move fast on both sides of the cut. There it shows as a part of the frame that has no counterpart
nearby in the frame before: another tool, or the same drawing at another zoom.
"""

import cv2
import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from curation.cuts.cascade.judge import Transition
from curation.cuts.pairs import HEIGHT, WIDTH, luma

_BLOCK_PX = 4
_REACH = 4  # steps on each side that a step is compared with; bridges repeated frames
_STUTTER = 12  # steps on each side in which a second such step shows dropped frames or a low frame rate
_NOISE = 0.3  # grey levels
_MIN_AREA = 0.05  # fraction of the blocks that jump
_MIN_ROWS = 4  # of the 9 rows of blocks; captions take fewer
_RATIO = 2.1  # gives a confidence of 0.5; one dropped frame doubles a step at most
_ONE_WAY = 0.85  # net over absolute change, above which the lighting changed
_SAME_DETAIL = 0.9  # correlation, above which only the quality changed, as it does at a keyframe

_MOTION_PX = 2  # by which a pixel may move in one step
_NEW_LEVELS = 12  # by which a new pixel lies outside all that were that near
_NEW_REACH = 8  # steps on each side that the area of new pixels is compared with
_NEW_NOISE = 0.003  # fraction of the pixels
_LEAST_NEW, _MUCH_NEW = 0.04, 0.1  # fractions of the pixels; the odds of a cut grow from one to the other
_NEW_ROWS = HEIGHT // 4  # captions take fewer
_NEW_RATIO, _NEW_RATIO_IF_FIXED = 4.0, 2.0  # give odds of 1; a moving camera's dropped frames reach 3.5
_FIXED_LEVELS, _FIXED = 6, 0.65  # a fixed camera leaves this fraction of the pixels within so many levels
_MOST_CONFIDENT = 0.45  # a window on a screen changes in that way too, so it is no cut, but a job splits the shot


def jump_cuts(thumbs: np.ndarray) -> list[Transition]:
    """Candidates among thumbs (N, THUMB_BYTES) of consecutive frames, weak ones too."""
    if len(thumbs) < 2 * _REACH + 2:
        return []
    light = luma(thumbs)
    return [*_large_steps(light), *_replacements(light)]


def _large_steps(light: np.ndarray) -> list[Transition]:
    """Return where all that moves takes one large step."""
    rows, columns = HEIGHT // _BLOCK_PX, WIDTH // _BLOCK_PX
    tall = light.reshape(-1, WIDTH)
    changes = cv2.absdiff(tall[HEIGHT:], tall[:-HEIGHT]).astype(np.float32)
    steps = cv2.resize(changes, (columns, len(changes) // _BLOCK_PX), interpolation=cv2.INTER_AREA)
    steps = steps.reshape(-1, rows * columns)
    others = cv2.dilate(steps, (np.arange(-_REACH, _REACH + 1) != 0).astype(np.uint8)[:, None])
    jumped = (steps > 1.5 * others + 3).reshape(-1, rows, columns)
    wide = (jumped.mean((1, 2)) >= _MIN_AREA) & (jumped.any(2).sum(1) >= _MIN_ROWS)
    found = []
    for k in (_REACH + np.flatnonzero(wide[_REACH:-_REACH])).tolist():
        around = steps[max(0, k - _STUTTER) : k + _STUTTER + 1] @ jumped[k].ravel()
        relative = around / around[min(k, _STUTTER)]
        if np.count_nonzero((relative > 0.6) & (relative < 1.6)) > 1:
            continue
        motion = np.minimum(steps[k - _REACH : k].max(0), steps[k + 1 : k + 1 + _REACH].max(0))
        moving = motion > _NOISE
        inside = jumped[k].repeat(_BLOCK_PX, 0).repeat(_BLOCK_PX, 1)
        if moving.mean() >= _MIN_AREA and _content_changes(light[k : k + 2], inside):
            ratios = steps[k, moving] / (others[k, moving] + _NOISE)
            order = np.argsort(ratios)
            weights = np.cumsum(motion[moving][order])
            odds = float(ratios[order][np.searchsorted(weights, weights[-1] / 2)] / _RATIO) ** 4
            found.append(Transition("hard", k + 1, k + 1, odds / (1 + odds)))
    return found


def _replacements(light: np.ndarray) -> list[Transition]:
    """Return where far more of a frame is new than in the frames around it."""
    is_new = _new_pixels(light)
    areas = np.count_nonzero(is_new, axis=(1, 2)) / (HEIGHT * WIDTH)
    around = sliding_window_view(np.pad(areas, _NEW_REACH), 2 * _NEW_REACH + 1)
    ratios = areas / (np.delete(around, _NEW_REACH, axis=1).max(axis=1) + _NEW_NOISE)
    stands_out = (areas >= _LEAST_NEW) & (ratios >= _NEW_RATIO_IF_FIXED)
    found = []
    for k in (_REACH + np.flatnonzero(stands_out[_REACH:-_REACH])).tolist():
        pair = light[k : k + 2]
        is_tall = np.count_nonzero(is_new[k].sum(axis=1) > 1) >= _NEW_ROWS
        # Between frozen frames, such a step is a slide or a very low frame rate.
        sides = light[max(0, k - _NEW_REACH) : k + 1], light[k + 1 : k + 2 + _NEW_REACH]
        is_live = any(np.ptp(side, axis=0).max() > _NEW_LEVELS for side in sides)
        if is_tall and is_live and _content_changes(pair, cv2.dilate(is_new[k].view(np.uint8), None) > 0):
            is_fixed = (cv2.absdiff(*pair) <= _FIXED_LEVELS).mean() >= _FIXED
            needed = _NEW_RATIO_IF_FIXED if is_fixed else _NEW_RATIO
            odds = float(ratios[k] / needed * min(1.0, areas[k] / _MUCH_NEW)) ** 4
            found.append(Transition("hard", k + 1, k + 1, min(odds / (1 + odds), _MOST_CONFIDENT)))
    return found


def _new_pixels(light: np.ndarray) -> np.ndarray:
    """Return for each step which pixels of either frame no small motion of the other explains."""
    margin = (0, 0), (_MOTION_PX, _MOTION_PX), (0, 0)
    tall = np.pad(light, margin, "edge").reshape(-1, WIDTH)
    near = np.ones((2 * _MOTION_PX + 1,) * 2, np.uint8)
    highest, lowest = cv2.dilate(tall, near), cv2.erode(tall, near)
    earlier, later = np.s_[: -HEIGHT - 2 * _MOTION_PX], np.s_[HEIGHT + 2 * _MOTION_PX :]

    def outside(one: slice, other: slice) -> np.ndarray:
        return cv2.max(cv2.subtract(tall[one], highest[other]), cv2.subtract(lowest[other], tall[one]))

    levels = cv2.max(outside(earlier, later), outside(later, earlier))
    return np.asarray(levels.reshape(len(light) - 1, -1, WIDTH)[:, _MOTION_PX:-_MOTION_PX] > _NEW_LEVELS)


def _content_changes(pair: np.ndarray, inside: np.ndarray) -> bool:
    """Whether two frames differ in these pixels by more than lighting or compression."""
    pair = pair.astype(np.float32)
    change = (pair[1] - pair[0])[inside]
    a, b = ((each - cv2.blur(each, (5, 5)))[inside] for each in pair)
    same_detail = a @ b > _SAME_DETAIL * np.linalg.norm(a) * np.linalg.norm(b)
    return bool(not same_detail and abs(change.sum()) < _ONE_WAY * np.abs(change).sum())
