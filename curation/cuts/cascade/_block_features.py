"""The first network's features that graphics do not hide: they count blocks of the frame and not grey levels."""

import cv2
import numpy as np

from curation.cuts.cascade._tracking import LAGS, NOISE, Tracks, shifted
from curation.cuts.pairs import luma

_QUANTILES = np.array([0.2, 0.5, 0.8])
_NEIGHBOURS = (-4, -3, -2, -1, 1, 2, 3, 4)  # steps that a step is compared with
_SEAM_BESIDE_PX = 3
_SEAM_LEVELS = 2  # by which the step across a seam exceeds those beside it


def block_features(thumbs: np.ndarray, tracks: Tracks) -> list[np.ndarray]:
    """Return the features of thumbs (N, THUMB_BYTES), each as an array (N,)."""
    features = []
    for lag in LAGS:
        features += _replacement(tracks, lag)
    for lag in LAGS[:-1]:
        features += _mixture(tracks, lag)
    frames = luma(thumbs)
    return [*features, *_suddenness(tracks), _moving_seam(frames), _moving_seam(frames.mT)]


def weighted_mean(values: np.ndarray, weights: np.ndarray) -> np.ndarray:
    """Return the mean of each frame's blocks. It is near 0 where the weights add up to less than one block."""
    return np.asarray((values * weights).sum(axis=1) / (weights.sum(axis=1) + 0.5))


def _quantiles(values: np.ndarray) -> list[np.ndarray]:
    return list(np.sort(values, axis=1)[:, (_QUANTILES * values.shape[1]).astype(int)].T)


def _replacement(tracks: Tracks, lag: int) -> list[np.ndarray]:
    """Describe how much detail has changed since an earlier frame, and how much of that motion or light explains."""
    in_place, followed, in_view = tracks.in_place[lag], tracks.followed[lag], tracks.in_view[lag]
    changed = in_place.change
    lost = np.sqrt(np.minimum(changed, followed.change))
    gain = np.log((followed.energy + NOISE) / (followed.earlier_energy + NOISE))
    return [
        np.sqrt(changed).mean(axis=1),
        weighted_mean(lost, in_view),
        *_quantiles(lost),
        weighted_mean(followed.correlation, in_view),
        weighted_mean(followed.correlation, changed * in_view),
        weighted_mean(in_place.correlation, changed),
        weighted_mean(np.tanh(gain), changed),
        weighted_mean(np.abs(np.tanh(gain)), changed),
        np.sqrt(np.maximum(1 - in_view.mean(axis=1), 0)),
    ]


def _mixture(tracks: Tracks, lag: int) -> list[np.ndarray]:
    """Describe how well each block is a mixture of those `lag` frames before and after it."""
    half, whole = tracks.in_place[lag], tracks.in_place[2 * lag]
    changed = shifted(whole.change, lag)
    from_start, to_end = half.distance, shifted(half.distance, lag)
    across = shifted(whole.distance, lag) + NOISE
    progress = np.clip((from_start + across - to_end) / (2 * across), 0, 1)
    off_line = np.sqrt(np.clip(from_start / across - progress**2, 0, 1))
    # The mean of two unrelated images has half of their energy, while a moved image has all of it.
    energy = (2 * half.energy + NOISE) / (half.earlier_energy + shifted(half.energy, lag) + NOISE)
    return [
        weighted_mean(1 - off_line, changed),
        weighted_mean(progress - 0.5, changed),
        weighted_mean(progress * (1 - progress) * (1 - off_line) ** 2, changed),
        weighted_mean(np.minimum(energy, 2) - 1, changed),
    ]


def _suddenness(tracks: Tracks) -> list[np.ndarray]:
    """Describe the motion, and how far each block's step stands out from its steps before and after."""
    speed = np.abs(tracks.motion).sum(axis=2)
    acceleration = np.abs(tracks.motion - shifted(tracks.motion, -1)).sum(axis=2)
    disorder = tracks.motion.std(axis=1).sum(axis=1)
    features = [np.sqrt(each) for each in (*_quantiles(speed), *_quantiles(acceleration), disorder)]
    for comparison in (tracks.in_place[1], tracks.followed[1]):
        steps = comparison.distance
        usual = np.maximum.reduce([shifted(steps, offset) for offset in _NEIGHBOURS])
        excess = np.maximum(steps - usual, 0) / (steps + usual + NOISE)
        features += [excess.mean(axis=1), weighted_mean(excess, usual / (usual + NOISE))]
    return features


def _moving_seam(frames: np.ndarray) -> np.ndarray:
    """Return the length of the longest horizontal edge that is elsewhere two frames away, as in a push or a wipe."""
    count, height, width = frames.shape
    lines = frames.reshape(count, height * width)
    steps = cv2.absdiff(lines[:, 2 * width :], lines[:, : -2 * width])
    apart = _SEAM_BESIDE_PX * width
    beside = np.maximum(steps[:, : -2 * apart], steps[:, 2 * apart :])
    is_edge = cv2.subtract(steps[:, apart:-apart], beside) > _SEAM_LEVELS
    lengths = is_edge.reshape(count, -1, width).sum(axis=2, dtype=np.uint8) / width
    return np.asarray((lengths - np.minimum(shifted(lengths, -2), shifted(lengths, 2))).max(axis=1))
