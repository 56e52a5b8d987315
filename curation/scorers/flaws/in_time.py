"""Flaws in time, which would train a model on wrong motion: frames that are shown again, and flicker."""

from collections.abc import Iterator
from typing import NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.flaws.ranges import Flaw, runs_of

# ----------------------------------------------------------------------------------------------------------------------
# Flicker of the whole image, and the rolling bands of LED light.
#
# Both brighten and darken all pixels of a row (or, in a turned video, of a column) together, again and again. Motion
# changes them differently, and a fade or a flash only once. The constants were chosen on the tuning part of
# tests/benchmarks/clean_clips/time_flaws.py.

MAX_FLICKER = 0.3
"""More is trimmed off. The preset `clean` drops a clip that still has more."""

_LINES, _CELLS = 32, 8  # a line's cells are long, so that what moves along it changes them little
_BLACK = 16  # gray levels that are added, so that noise in the dark is no large ratio
_SPREAD = 1.2  # times the interquartile range of a line's changes: so much of their median can be motion
_FULL_SPEED = 0.2  # change of log brightness in a second; a faster one counts no more, so a flash counts little
_WINDOW_S, _SHORTEST_S = 2.0, 0.9


def flicker(run: NDArray[np.uint8], rate_fps: float) -> NDArray[np.float32]:
    """Return for each frame how much of the two seconds around it the brightness swings, from 0 to 1."""
    window = min(round(_WINDOW_S * rate_fps), len(run) - 1)
    if window < max(2, _SHORTEST_S * rate_fps):
        return np.zeros(len(run), np.float32)
    small = np.stack([cv2.resize(frame, (_LINES, _LINES), interpolation=cv2.INTER_AREA) for frame in run])
    swings = np.maximum(_swings(small, rate_fps, window), _swings(small.mT, rate_fps, window))
    return np.pad(swings, (window // 2, window - window // 2), "edge").astype(np.float32)


def _swings(frames: NDArray[np.uint8], rate_fps: float, window: int) -> NDArray[np.floating]:
    """Return for each window how much the median row both brightens and darkens."""
    cells = frames.reshape(len(frames), _LINES, _CELLS, -1).mean(axis=-1, dtype=np.float32)
    speeds = np.sort(np.diff(np.log(cells + _BLACK), axis=0)) * rate_fps
    median = (speeds[..., _CELLS // 2 - 1] + speeds[..., _CELLS // 2]) / 2
    spread = speeds[..., -1 - _CELLS // 4] - speeds[..., _CELLS // 4]
    shared = np.clip((np.abs(median) - _SPREAD * spread) / _FULL_SPEED, 0, 1)
    sums = np.cumsum(np.pad([shared * (median > 0), shared * (median < 0)], ((0, 0), (1, 0), (0, 0))), axis=1)
    both_ways = (sums[:, window:] - sums[:, :-window]).min(axis=0)
    return np.asarray(2 * np.median(both_ways, axis=1) / window)


# ----------------------------------------------------------------------------------------------------------------------

_FADING_FLICKER = 0.3  # of the threshold: motion hides flicker in part, so beside certain flicker, less counts too


class TimeFlaws(NamedTuple):
    """The frames to trim off a clip, and its scores as it is."""

    flawed: list[Flaw]
    replayed: float
    flicker: float


def time_flaws(run: NDArray[np.uint8], rate_fps: float) -> TimeFlaws:
    """Find the replayed and flickering frames among a clip's consecutive frames."""

    swings = flicker(run, rate_fps)
    suspect = runs_of(swings > _FADING_FLICKER * MAX_FLICKER)
    flickering = [Flaw(each, "flicker") for each in suspect if swings[each.start : each.stop].max() > MAX_FLICKER]
    # Regular flicker over a calm scene repeats its frames too, which is no second flaw.
    lit = {frame for flaw in flickering for frame in flaw.frames}
    replayed = [flaw for flaw in replays(run, rate_fps) if not lit.issuperset(flaw.frames)]
    frames = {frame for flaw in replayed for frame in flaw.frames}
    return TimeFlaws([*replayed, *flickering], len(frames) / len(run), float(swings.max()))


# ----------------------------------------------------------------------------------------------------------------------
# Frames that an editor has shown again: freeze frames, the way back of a boomerang, and the repeats of a loop.
#
# All three are read from the distances between a clip's frames. Real motion that repeats, as in dance or machines,
# never returns as exactly as a copy does. The constants were chosen on the tuning part of
# tests/benchmarks/clean_clips/time_flaws.py.

_SHRINK = 3  # of the luma run; coding noise averages out
_MOMENT_S = 0.2  # motion is the distance to the frame so long before
_COPY = 0.38  # the most that copies differ, as a fraction of their motion
_NOISE = 0.1  # gray levels that are added to each distance, so that still frames are no copies
_LEAST_REPLAY_S = 0.6
_SAME = 0.3  # of the motion: frames that differ less are one image
_LEAST_IMAGES = 8  # an animated mouth goes back and forth between fewer
_SEAM = 1.1  # how much more a seam changes than any frame near it
_STILL, _KEYFRAME = 0.25, 3.5  # gray levels by which a frozen frame changes, and one that is coded afresh
_COPIED = 0.04  # gray levels by which most frozen frames change at most; a real scene at rest has more noise
_LEAST_FREEZE_S, _MOVING_S = 1.0, 1.0
_MOVING = 0.3  # gray levels in half a moment
_PAUSES = 0.1  # of the motion beside a freeze: so much may be slower
_SUDDEN = 0.25  # of the usual motion before a freeze: the least that is left right before it


class _Distances(NamedTuple):
    """Root mean square differences in gray levels: between all frames, and of each from the one a moment before."""

    between: NDArray[np.float32]
    motion: NDArray[np.float32]
    rate_fps: float

    def frames(self, seconds: float) -> int:
        return max(1, round(seconds * self.rate_fps))

    def close_pairs(self) -> tuple[NDArray[np.intp], ...]:
        """Return the frames that may be a copy, each with its original. Every replay has such a pair."""
        is_close = self.between + _NOISE < _COPY * self.motion[:, None]
        return np.nonzero(np.tril(is_close, -self.frames(_LEAST_REPLAY_S)))

    def images(self, frames: NDArray[np.int64]) -> int:
        """Return how many different images these frames are."""
        same, images = _SAME * np.median(self.motion[frames]), 0
        while len(frames):
            frames = frames[self.between[frames[0], frames] > same]
            images += 1
        return images

    def copied(self, frames: NDArray[np.int64], originals: NDArray[np.int64]) -> int:
        """Return how many of these frames, from the first on, are copies of those."""
        distances, least = self.between[frames, originals], self.frames(_LEAST_REPLAY_S)
        ratios = (np.cumsum(distances + _NOISE) / np.cumsum(self.motion[frames] + 1e-6))[least - 1 :]
        if not len(ratios) or ratios.min() > _COPY:
            return 0
        certain = least + int(ratios.argmin())
        is_copy = distances < 3 * distances[:certain].mean() + _NOISE
        copies = max(certain, 1 + int(np.cumsum(is_copy - 0.5).argmax()))
        return copies if self.images(frames[:copies]) >= _LEAST_IMAGES else 0


def replays(run: NDArray[np.uint8], rate_fps: float) -> list[Flaw]:
    """Return the frames of a clip that show earlier ones again."""
    if len(run) <= max(2, _LEAST_FREEZE_S * rate_fps):
        return []
    distances = _distances(run, rate_fps)
    kinds = {"a freeze frame": _freezes, "reversed playback": _reversals, "a loop": _loops}
    return [Flaw(frames, reason) for reason, find in kinds.items() for frames in find(distances)]


def _distances(run: NDArray[np.uint8], rate_fps: float) -> _Distances:
    size = max(1, run.shape[2] // _SHRINK), max(1, run.shape[1] // _SHRINK)
    small = np.stack(
        [cv2.resize(frame.astype(np.float32), size, interpolation=cv2.INTER_AREA).ravel() for frame in run]
    )
    small -= small.mean(axis=0)  # for precision
    products = small @ small.T / small.shape[1]
    between = np.sqrt(np.maximum(products.diagonal() + products.diagonal()[:, None] - 2 * products, 0))
    numbers = np.arange(len(run))
    return _Distances(between, between[numbers, np.maximum(0, numbers - max(1, round(_MOMENT_S * rate_fps)))], rate_fps)


def _freezes(distances: _Distances) -> Iterator[range]:
    """Animation and screens hold frames too, but seldom straight out of steady motion."""
    steps = distances.between.diagonal(1)
    is_still = steps < _STILL
    is_still[1:-1] |= is_still[:-2] & is_still[2:] & (steps[1:-1] < _KEYFRAME)
    lag, span = distances.frames(_MOMENT_S / 2), distances.frames(_MOVING_S)
    speeds = distances.between.diagonal(lag)
    for held in runs_of(is_still):
        if len(held) < distances.frames(_LEAST_FREEZE_S) or distances.between[held.start, held.stop] > _KEYFRAME:
            continue
        if np.median(steps[held.start : held.stop]) > _COPIED:
            continue
        before, after = speeds[: max(0, held.start - lag)][::-1][:span], speeds[held.stop + 1 :][:span]
        if any(len(side) == span and _ends_suddenly(side) for side in (before, after)):
            yield range(held.start + 1, held.stop + 1)


def _ends_suddenly(speeds: NDArray[np.float32]) -> bool:
    """Return whether motion is steady right up to a held frame. The speeds begin at that frame."""
    least = np.minimum(speeds[0], np.quantile(speeds, _PAUSES))
    return bool(least > max(_MOVING, _SUDDEN * np.median(speeds)))


def _reversals(distances: _Distances) -> Iterator[range]:
    copies_and_originals = distances.close_pairs()
    for turn in np.unique(np.add(*copies_and_originals)):  # twice the time of the turn, which may lie between frames
        frames = np.arange(turn // 2 + 1, min(len(distances.motion), turn + 1))
        if copies := distances.copied(frames, turn - frames):
            yield range(frames[0], frames[0] + copies)


def _loops(distances: _Distances) -> Iterator[range]:
    """Only those with a seam: a cycle of animation repeats exactly too, but moves on smoothly."""
    steps, near = distances.between.diagonal(1), distances.frames(_MOMENT_S)
    around = np.lib.stride_tricks.sliding_window_view(np.pad(steps, near), 2 * near + 1)
    seams = 1 + np.flatnonzero(steps > _SEAM * np.delete(around, near, axis=1).max(axis=1) + _NOISE)
    if not len(seams):
        return
    for period in np.unique(np.subtract(*distances.close_pairs())):
        frames = np.arange(period, len(steps) + 1)
        if (inside := seams[seams <= period]).size and (copies := distances.copied(frames, frames - period)):
            yield range(inside[-1], period + copies)
            return
