"""Frames that a conversion of the frame rate repeated, as when 25 fps are stored as 30.

Frames count as repeats only if they come in a regular pattern over the whole clip, so that removing them leaves every
real frame at its time. The constants were chosen on the tuning part of tests/benchmarks/clean_clips/clean.py.
"""

import math
from collections.abc import Iterable, Iterator
from itertools import pairwise

import cv2
import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

Changes = NDArray[np.float64]
"""Per frame, the root mean square difference from the frame before, in grey levels; 0 for the first."""

_AREA_PX = 128 * 72  # frames are compared at this size, at which most coding noise has averaged out
_LONGEST_HOLD = 6  # frames; an image that stays longer is a pause, not a lower frame rate
_NOISE = 1.0  # grey levels by which coding may change a repeat; less is no motion
_REPEAT = 0.4  # the most that a repeat changes, as a fraction of the motion around it
_KEYFRAME_NOISE = 6.0  # grey levels by which a repeat may change that is coded afresh
_DIP = 0.35  # the most that a noisy repeat changes, as a fraction of the frames beside it
_SLOWING = 0.8  # the most that a frame beside a stop changes, as a fraction of the next one outward
_MIN_UNCHANGED = 0.3  # fraction of the repeats; between the flashes of a strobe, all frames are dips
_LONE = 3  # frames on either side of a dip; with a strobe, one of them is as still as the dip
_MAX_KEYFRAMES = 0.25  # fraction of the repeats that may change nearly as much as the frames around them
_MIN_MOVING, _MIN_MOVING_FRAMES = 0.25, 12  # of a clip, for its pattern to be known
_MIN_REPEATS, _MIN_REPEAT_FRAMES = 0.035, 3  # of the moving frames; 24 in 25 fps has 0.04
_SINGLE_REPEATS = 0.75  # fraction of real frames above which a conversion never repeats a frame twice
_HELD_TWICE = 0.49  # fraction of real frames below which it must
_MAX_LEFT = 0.3  # fraction of the repeats that may lie outside the pattern
_MAX_STILL = 0.1  # fraction of the repeats that may lie where too little moves to tell them
_MAX_SHIFT_S = 0.095  # by which removing the repeats may move one frame in time against another
_ROUNDING_SHIFT = 1.5  # frames; the same at a low rate, where an exact conversion moves them further
_MAX_TRIMMED = 2  # real frames at the ends, which a whole number of frames at the new rate may have no time for

_CONVERSIONS = np.array(
    [1 / 6, 1 / 5, 1 / 4, 4 / 15, 1 / 3, 2 / 5, 5 / 12, 12 / 25, 1 / 2, 3 / 5, 2 / 3, 3 / 4, 4 / 5, 5 / 6, 24 / 25]
)
"""Fractions of the frames that are real after the usual conversions."""
_NEAR = 0.1  # relative distance of a conversion that is tried from the measured fraction
_EXACT = 0.015  # the same as an absolute one, where only a close fit counts
_LEFT = np.linspace(0.03, _MAX_LEFT, 10)  # fractions of the repeats that a partial repair tries to leave
_ROUNDED = 0.002  # relative distance from a whole or an NTSC rate that is taken for it
_ANIMATION_FPS = (5.8, 8.6), (11.6, 12.4)  # drawings on fours and threes, which are often mixed; and on twos

_REAL = 2.0  # cost of dropping a frame that cannot be a repeat
_TRIMMED = 0.6  # the most that it costs to drop a frame at an end: more than a noisy repeat, less than a real frame
_CADENCE = 0.7  # weight of the other cycles in a frame's novelty
_DRIFT = 0.1  # cost of each output frame, beyond the first, that a frame is from its even place


def frame_changes(frames: Iterable[np.ndarray]) -> Changes:
    """Of a clip's consecutive uint8 frames, grey or in colour and of any size."""
    steps = [cv2.norm(before, after) / math.sqrt(after.size) for before, after in pairwise(map(_small, frames))]
    return np.array([0.0, *steps])


def find_repeats(changes: Changes, rate_fps: float) -> NDArray[np.bool_]:
    """Which frames repeat the one before; none unless they are regular over the whole clip."""
    repeated = np.zeros(len(changes), bool)
    if (fraction := _real_fraction(changes, rate_fps)) < 1:
        kept = _kept_at(changes, fraction)
        repeated[1:] = _moving_and_unchanged(changes)[1][1:]
        repeated[kept[0] : kept[-1]] = True
        repeated[kept] = False
    return repeated


def true_fps(changes: Changes, rate_fps: float) -> float:
    """The rate at which a clip plays once its regular repeats are removed.

    Animation on twos, threes or fours keeps `rate_fps`, because its drawings are meant to be held.
    """
    fraction = _real_fraction(changes, rate_fps)
    fps = fraction * rate_fps
    if fraction == 1 or any(low <= fps <= high for low, high in _ANIMATION_FPS):
        return rate_fps
    usual = [round(fps), round(fps) / 1.001] if round(fps) % 3 == 0 else [round(fps)]
    nearest = min(usual, key=lambda each: abs(each - fps))
    return float(nearest) if abs(nearest / fps - 1) < _ROUNDED else fps


def stutter(changes: Changes) -> float:
    """The fraction of the frames that are a single repeat in steady motion, regular or not.

    Repeats within two frames of another do not count: animation holds its drawings that way. Nor does a frame that the
    motion slows into and speeds up from: in sped-up footage, a stop or a turn lasts one frame.
    """
    if len(changes) <= _MIN_MOVING_FRAMES:
        return 0.0
    moving, unchanged = _moving_and_unchanged(changes)
    repeats = np.convolve(unchanged | _dips(changes), np.ones(5))[2:-2]
    usual = np.median(sliding_window_view(np.pad(changes, 3, "reflect"), 7), axis=1)  # not a strobe's flashes
    far_before, before, _, after, far_after = sliding_window_view(np.pad(changes, 2), 5).T
    is_stop = (before < _SLOWING * far_before) & (after < _SLOWING * far_after)
    return float(np.mean(moving & _dips(changes) & (changes < _DIP * usual) & (repeats == 1) & ~is_stop))


def frames_to_keep(changes: Changes, count: int) -> NDArray[np.int64]:
    """The `count` frames that differ most from their predecessors, each within two output frames of its even place.

    Without that constraint a still moment would lose all its frames, and the motion around it would keep its repeats.
    A dynamic program over the novelty of the dropped frames. Those at the ends cost less, so that a surplus frame is
    trimmed there and causes no jump.
    """
    total = len(changes)
    if count >= total:
        return np.arange(total)
    reach = math.ceil(2 * total / count)
    novelty = _novelty(changes, reach)
    passed, trimmed = np.cumsum(novelty), np.cumsum(np.minimum(novelty, _TRIMMED))
    centres = np.arange(count) * total // count
    options = [np.arange(max(0, at - reach), min(total, at + reach + 1)) for at in centres.tolist()]
    best, came_from = trimmed[options[0]], []
    for before, now in pairwise(options):
        skipped = passed[now - 1, None] - passed[before]
        sums = np.where(before < now[:, None], best + skipped, np.inf)
        came_from.append(sums.argmin(1))
        best = sums.min(1) + _DRIFT * np.maximum(0, np.abs(now * count / total - len(came_from)) - 1)
    path = [int((best - trimmed[options[-1]]).argmin())]
    for step in reversed(came_from):
        path.append(int(step[path[-1]]))
    return np.array([frames[k] for frames, k in zip(options, reversed(path), strict=True)])


def _small(frame: np.ndarray) -> np.ndarray:
    height, width = frame.shape[:2]
    factor = round(math.sqrt(height * width / _AREA_PX))
    if factor < 2:
        return frame
    return cv2.resize(frame, (max(1, width // factor), max(1, height // factor)), interpolation=cv2.INTER_AREA)


def _motion_around(changes: Changes) -> Changes:
    """Per frame, the largest change before it or the largest after it, whichever is smaller."""
    largest = sliding_window_view(np.pad(changes, _LONGEST_HOLD, "reflect"), _LONGEST_HOLD).max(axis=1)
    return np.asarray(np.minimum(largest[: len(changes)], largest[_LONGEST_HOLD + 1 :]))


def _moving_and_unchanged(changes: Changes) -> tuple[NDArray[np.bool_], NDArray[np.bool_]]:
    """Per frame: whether something moves both before and after it, and whether it shows nothing new."""
    around = _motion_around(changes)
    moving = around > _NOISE
    moving[0] = False
    return moving, changes < np.where(moving, np.minimum(_REPEAT * around, _NOISE), _NOISE)


def _dips(changes: Changes, ratio: float = _DIP, reach: int = 1) -> NDArray[np.bool_]:
    """Which frames change far less than all within `reach`, as a repeat with much coding noise does."""
    beside = np.delete(sliding_window_view(np.pad(changes, reach), 2 * reach + 1), reach, axis=1)
    return np.asarray(changes < np.minimum(ratio * beside.min(axis=1), _KEYFRAME_NOISE))


def _real_fraction(changes: Changes, rate_fps: float) -> float:
    """The fraction of the frames that remain without the regular repeats; 1 if there are none."""
    for fractions in _candidates(changes):
        shift, fraction = min(((_shift(changes, each), each) for each in fractions), default=(math.inf, 1.0))
        if shift <= max(_MAX_SHIFT_S * rate_fps, _ROUNDING_SHIFT):
            return float(fraction)
    return 1.0


def _candidates(changes: Changes) -> Iterator[list[float]]:
    """Fractions of real frames that could explain the repeats, in groups from the most to the least wanted."""
    if len(changes) <= _MIN_MOVING_FRAMES:
        return
    moving, unchanged = _moving_and_unchanged(changes)
    if moving.sum() < max(_MIN_MOVING_FRAMES, _MIN_MOVING * len(changes)):
        return
    repeats, dips = (unchanged | _dips(changes))[moving], _dips(changes)[moving]
    if repeats.sum() < max(_MIN_REPEAT_FRAMES, _MIN_REPEATS * moving.sum()):
        return
    measured = float(1 - repeats.mean())
    if measured < 1 / (_LONGEST_HOLD + 1):
        return
    if measured > _SINGLE_REPEATS and dips.sum() < _MIN_REPEAT_FRAMES:  # these are still moments
        return
    # A keyframe that repeats an image is noisy, and beside another repeat it is no dip.
    slight = (changes < np.minimum(_DIP * _motion_around(changes), _KEYFRAME_NOISE))[moving]
    least = float(1 - (repeats | slight).mean())
    if least < min(_HELD_TWICE, (1 - _NEAR) * measured):
        yield _CONVERSIONS[np.abs(_CONVERSIONS - least) < _EXACT].tolist()
    usual = _CONVERSIONS[np.abs(_CONVERSIONS / measured - 1) < _NEAR]
    removes_the_dips = 1 - usual >= (1 - _MAX_STILL) * dips.mean()
    yield usual[removes_the_dips].tolist()
    # A short still moment counts as a repeat, and one repeat too many would cost a real frame.
    yield [measured + spared / len(changes) for spared in range(_MIN_REPEAT_FRAMES)]
    yield usual[~removes_the_dips].tolist()
    if stutter(changes) > _MIN_REPEATS:
        # Where the cadence falters, some repeats must stay to keep the other frames at their times.
        yield from ([measured + left * (1 - measured)] for left in _LEFT.tolist())


def _kept_at(changes: Changes, fraction: float) -> NDArray[np.int64]:
    return frames_to_keep(changes, max(1, int(fraction * len(changes) + 0.01)))


def _shift(changes: Changes, fraction: float) -> float:
    """By how many frames this fraction of the rate moves one in time; infinite if repeats stay or a real frame goes."""
    moving, unchanged = _moving_and_unchanged(changes)
    kept = _kept_at(changes, fraction)
    dropped = np.setdiff1d(np.arange(len(changes)), kept)
    inside = (dropped > kept[0]) & (dropped < kept[-1])
    if np.count_nonzero(~unchanged[dropped[~inside]]) > _MAX_TRIMMED:
        return math.inf
    if not _are_repeats(changes, dropped[inside], unchanged, 1 / (1 - fraction)):
        return math.inf
    clear = moving & unchanged
    if clear[kept].sum() > _MAX_LEFT * clear.sum():
        return math.inf
    shifts = (kept - np.arange(len(kept)) / fraction)[moving[kept]]
    return float(np.ptp(shifts)) if len(shifts) else math.inf


def _are_repeats(changes: Changes, dropped: NDArray[np.int64], unchanged: NDArray[np.bool_], period: float) -> bool:
    """Whether many of these frames are unchanged or lone dips, and the others dips, but for some with more noise.

    Those must lie exactly in the cadence: `period` frames apart, as are the two dropped frames on either side.
    """
    if not len(dropped) or (unchanged | _dips(changes, reach=_LONE))[dropped].mean() < _MIN_UNCHANGED:
        return False
    faint = (changes < _NOISE) & _dips(changes, 1)
    likely = unchanged | faint | _dips(changes)
    still = (changes < _NOISE) & ~likely
    if still[dropped].mean() <= _MAX_STILL:
        likely |= still
    doubtful = np.flatnonzero(~likely[dropped])
    like_motion = (changes >= _REPEAT * _motion_around(changes))[dropped[doubtful]]
    if like_motion.sum() > _MAX_KEYFRAMES * len(dropped) or (changes[dropped] > _KEYFRAME_NOISE).any():
        return False
    gaps = np.pad(np.diff(dropped), 2, constant_values=round(period))
    beside = gaps[doubtful[:, None] + np.arange(4)]
    return bool((np.abs(beside - period).round(2) < 1).all())


def _novelty(changes: Changes, reach: int) -> np.ndarray:
    """Per frame, from 0 for a repeat to `_REAL`: its change against the largest on either side.

    Where little moves, coding noise hides the repeats. They come in a cadence, so each frame is averaged with those at
    the same place of the cycles around it.
    """
    largest = sliding_window_view(np.pad(changes, reach, "reflect"), reach + 1).max(1)
    own = ((changes + 0.04) / (np.minimum(largest[: len(changes)], largest[reach:]) + 0.1))[1:]  # still: 0.4
    cycles = range(2, min(26, len(own) // 2))
    cycle = min(cycles, key=lambda lag: np.square(own[lag:] - own[:-lag]).mean() * (1 + lag / 25), default=len(own))
    around = sliding_window_view(np.pad(own, 4 * cycle, constant_values=np.nan), 8 * cycle + 1)[:, ::cycle]
    mixed = (1 - _CADENCE) * own + _CADENCE * np.nanmean(around, axis=1)
    mixed = np.minimum(mixed, 2 * own)  # a clear repeat needs no cadence
    slight = changes < np.clip(_REPEAT * _motion_around(changes), _NOISE, _KEYFRAME_NOISE)
    return np.where(slight | _dips(changes, 1), np.append(0, mixed), _REAL)
