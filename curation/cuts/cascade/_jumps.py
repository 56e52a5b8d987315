"""Jump cuts: the framing stays and time is missing, as when words are removed from an interview.

The networks see the same shot on both sides. What gives a jump cut away is that everything that moves takes one step
far larger than its steps before and after. When a subtitle appears, the rest of the frame moves on as before.
"""

import cv2
import numpy as np

from curation.cuts.cascade.judge import Transition
from curation.cuts.pairs import HEIGHT, WIDTH, luma

_BLOCK_PX = 4
_REACH = 4  # steps on each side that a step is compared with; bridges repeated frames
_STUTTER = 12  # steps on each side in which a second such step shows dropped frames or a low frame rate
_NOISE = 0.3  # grey levels
_OTHER_EXPOSURE = 4  # grey levels by which most pixels change in one direction; a caption changes fewer
_MIN_AREA = 0.05  # fraction of the blocks that jump
_MIN_ROWS = 4  # of the 9 rows of blocks; captions take fewer
_RATIO = 2.1  # gives a confidence of 0.5; one dropped frame doubles a step at most
_ONE_WAY = 0.85  # net over absolute change, above which the lighting changed
_SAME_DETAIL = 0.9  # correlation, above which only the quality changed, as it does at a keyframe


def jump_cuts(thumbs: np.ndarray) -> list[Transition]:
    """Candidates among thumbs (N, THUMB_BYTES) of consecutive frames, weak ones too."""
    if len(thumbs) < 2 * _REACH + 2:
        return []
    light = luma(thumbs)
    rows, columns = HEIGHT // _BLOCK_PX, WIDTH // _BLOCK_PX
    before = _in_light_of(light[:-1], light[1:])
    changes = np.abs(light[1:] - before).reshape(-1, WIDTH)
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
        if moving.mean() >= _MIN_AREA and _content_changes(np.stack([before[k], light[k + 1]]), inside):
            ratios = steps[k, moving] / (others[k, moving] + _NOISE)
            order = np.argsort(ratios)
            weights = np.cumsum(motion[moving][order])
            odds = float(ratios[order][np.searchsorted(weights, weights[-1] / 2)] / _RATIO) ** 4
            found.append(Transition("hard", k + 1, k + 1, odds / (1 + odds)))
    return found


def _in_light_of(frames: np.ndarray, others: np.ndarray) -> np.ndarray:
    """Return frames with the mean and contrast of the others, where the exposure differs as between two takes."""
    relit = frames.astype(np.float32)
    change = (others - relit)[:, ::_BLOCK_PX, ::_BLOCK_PX]
    has_changed = np.abs(np.median(change, axis=(1, 2))) > _OTHER_EXPOSURE
    for k in np.flatnonzero(has_changed):
        relit[k] = (relit[k] - relit[k].mean()) * others[k].std() / (relit[k].std() + _NOISE) + others[k].mean()
    return relit


def _content_changes(pair: np.ndarray, inside: np.ndarray) -> bool:
    """Whether two frames differ in these pixels by more than lighting or compression."""
    change = (pair[1] - pair[0])[inside]
    a, b = ((each - cv2.blur(each, (5, 5)))[inside] for each in pair)
    same_detail = a @ b > _SAME_DETAIL * np.linalg.norm(a) * np.linalg.norm(b)
    return bool(not same_detail and abs(change.sum()) < _ONE_WAY * np.abs(change).sum())
