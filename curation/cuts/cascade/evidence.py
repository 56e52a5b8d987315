"""What a network needs to know of each frame to tell cuts from all that only looks like one.

A row of numbers a frame, from thumbs (pairs.py) of consecutive frames: how far the frame is from those before it, near
and far, as a whole, in its colours, whatever its brightness, and where things may have moved; and how well it is a
mixture of those around it.
"""

import functools

import cv2
import numpy as np

from curation.cuts.cascade._block_features import block_features
from curation.cuts.cascade._tracking import Tracks
from curation.cuts.pairs import HEIGHT, WIDTH, coarse, colour_bins, halved

REACH = 64  # frames on either side that a row depends on
_APART = (1, 2, 3, 4, 6, 8, 12, 16, 24, 32)
_HALF_SPANS = (1, 2, 4, 8, 16, 32)
_MOVED = ((1, 1), (1, 2), (2, 2), (4, 2), (1, 4), (4, 4), (12, 4))  # frames apart, and by how many pixels of 32x18
_BLOCKS = (1, 2, 4, 8, 16)
_LEVELS = 32.0  # grey levels of a clear change
_NOISE = 4.0  # squared grey levels that an encoder's noise makes
_COARSE_LUMA = 144


def evidence(thumbs: np.ndarray, tracks: Tracks | None = None) -> np.ndarray:
    """(N, COUNT) float32 for thumbs (N, THUMB_BYTES) of consecutive frames; beyond the ends stands the last one.

    `tracks` are those of the thumbs, if the caller has them already.
    """
    rows = coarse(thumbs) / _LEVELS
    light = rows[:, :_COARSE_LUMA]
    level, contrast = light.mean(1), light.std(1)
    shape = (light - level[:, None]) / np.sqrt(contrast**2 + _NOISE / _LEVELS**2)[:, None]
    planes, norms, shapes = _Shifted(rows), _Shifted(np.einsum("ij,ij->i", rows, rows)), _Shifted(shape)
    colours = _Shifted(_histograms(thumbs))

    @functools.cache
    def distance(first: int, second: int) -> np.ndarray:
        """Mean squared distance between the frames at two offsets from each frame."""
        squared: np.ndarray = norms[first] + norms[second] - 2 * planes.product(first, second)
        return np.maximum(squared, 0) / np.float32(rows.shape[1])

    found = [level - 2, contrast, rows[:, _COARSE_LUMA:].std(1)]
    for k in _APART:
        found.append(np.sqrt(distance(-k, 0)))
        found.append(1 - colours.product(-k, 0))
        found.append(1 - shapes.product(-k, 0) / _COARSE_LUMA)
    for half in _HALF_SPANS:
        total = distance(-half, half)
        known = total + _NOISE / _LEVELS**2
        from_start, to_end = distance(-half, 0), distance(0, half)
        share = (from_start + total - to_end) / (2 * known)
        found.append(np.clip(share, -1, 2))
        found.append(np.sqrt(np.clip(from_start / known - share**2, 0, 4)))
    for k in _BLOCKS:
        changed = np.abs(light - planes[-k][:, :_COARSE_LUMA])
        found.append(np.partition(changed, _COARSE_LUMA // 4, axis=1)[:, _COARSE_LUMA // 4])
    found += _moved(halved(thumbs))
    pixels = _Shifted(thumbs[:, : WIDTH * HEIGHT], 2)
    found += [_mean_levels(cv2.absdiff(pixels[0], pixels[-k])) for k in (1, 2)]
    found += block_features(thumbs, tracks or Tracks(thumbs))
    return np.stack(found, 1).astype(np.float32)


class _Shifted:
    """A value for each frame. `shifted[k]` is a view of those k frames later, with the first and last repeated."""

    def __init__(self, values: np.ndarray, reach: int = max(_APART)) -> None:
        self._count, self._reach = len(values), reach
        self._values = np.concatenate([values[:1].repeat(reach, 0), values, values[-1:].repeat(reach, 0)])

    def __getitem__(self, offset: int) -> np.ndarray:
        return self._values[self._reach + offset :][: self._count]

    def product(self, first: int, second: int) -> np.ndarray:
        """The dot product of the values at two offsets from each frame."""
        products: np.ndarray = np.einsum("ij,ij->i", self[first], self[second])
        return products


def _histograms(thumbs: np.ndarray) -> np.ndarray:
    """Each thumb's `pairs.histogram`, without the bins that none of them uses, which are most."""
    bins = colour_bins(thumbs)
    is_used = np.bincount(bins.ravel()) > 0
    used = int(is_used.sum())
    places = (np.cumsum(is_used) - 1).take(bins) + used * np.arange(len(bins))[:, None]
    counts = np.bincount(places.ravel(), minlength=used * len(bins)).reshape(-1, used)
    roots: np.ndarray = np.sqrt(counts.astype(np.float32) / bins.shape[1])
    return roots


def _moved(pictures: np.ndarray) -> list[np.ndarray]:
    """What of each picture lies outside all that the one before it shows nearby: little where things only moved."""
    count, _, width = pictures.shape
    reach, frames = max(by for _, by in _MOVED), max(k for k, _ in _MOVED)
    tall = np.pad(pictures, ((0, 0), (reach, reach), (0, 0)), mode="edge").reshape(-1, width)
    ranges = {}
    for by in {by for _, by in _MOVED}:
        around = np.ones((2 * by + 1, 2 * by + 1), np.uint8)
        ranges[by] = [
            _Shifted(extreme(tall, around).reshape(count, -1)[:, reach * width : -reach * width], frames)
            for extreme in (cv2.dilate, cv2.erode)
        ]
    flat = _Shifted(pictures.reshape(count, -1), frames)

    def outside(one: int, other: int, by: int) -> np.ndarray:
        highest, lowest = ranges[by]
        return _mean_levels(cv2.subtract(flat[one], highest[other]) + cv2.subtract(lowest[other], flat[one]))

    return [np.sqrt(np.minimum(outside(0, -k, by), outside(-k, 0, by))) for k, by in _MOVED]


def _mean_levels(changes: np.ndarray) -> np.ndarray:
    """The mean of each row of bytes, in units of a clear change."""
    sums: np.ndarray = cv2.reduce(changes, 1, cv2.REDUCE_SUM, dtype=cv2.CV_32S)[:, 0]
    return sums / (changes.shape[1] * _LEVELS)


COUNT = evidence(np.zeros((1, WIDTH * HEIGHT * 3 // 2), np.uint8)).shape[1]
