"""What a network needs to know of each frame to tell cuts from all that only looks like one.

A row of numbers a frame, from thumbs (pairs.py) of consecutive frames: how far the frame is from those before it, near
and far, as a whole, in its colours, whatever its brightness, and where things may have moved; and how well it is a
mixture of those around it.
"""

import cv2
import numpy as np

from curation.cuts.pairs import HEIGHT, WIDTH, coarse, colour_bins, halved, histogram, luma

REACH = 64  # frames on either side that a row depends on
_APART = (1, 2, 3, 4, 6, 8, 12, 16, 24, 32)
_HALF_SPANS = (1, 2, 4, 8, 16, 32)
_MOVED = ((1, 1), (1, 2), (2, 2), (4, 2), (1, 4), (4, 4), (12, 4))  # frames apart, and by how many pixels of 32x18
_BLOCKS = (1, 2, 4, 8, 16)
_LEVELS = 32.0  # grey levels of a clear change
_NOISE = 4.0  # squared grey levels that an encoder's noise makes
_COARSE_LUMA = 144


def evidence(thumbs: np.ndarray) -> np.ndarray:
    """(N, COUNT) float32 for thumbs (N, THUMB_BYTES) of consecutive frames; beyond the ends stands the last one."""
    inside = np.arange(REACH, REACH + len(thumbs))
    thumbs = np.concatenate([thumbs[:1].repeat(REACH, 0), thumbs, thumbs[-1:].repeat(REACH, 0)])
    rows = coarse(thumbs) / _LEVELS
    norms = (rows**2).sum(1)
    light = rows[:, :_COARSE_LUMA]
    level, contrast = light.mean(1), light.std(1)
    shape = (light - level[:, None]) / np.sqrt(contrast**2 + _NOISE / _LEVELS**2)[:, None]
    colours = np.stack([histogram(one) for one in colour_bins(thumbs)]).astype(np.float32)

    def apart(k: int) -> np.ndarray:
        """Mean squared distance of each frame from the one k before it."""
        squared = norms[k:] + norms[:-k] - 2 * np.einsum("ij,ij->i", rows[k:], rows[:-k])
        return np.concatenate([np.zeros(k, np.float32), np.maximum(squared, 0) / rows.shape[1]])

    distances = {k: apart(k) for k in sorted({*_APART, *_HALF_SPANS, *(2 * h for h in _HALF_SPANS)})}
    found = [level[inside] - 2, contrast[inside], rows[inside, _COARSE_LUMA:].std(1)]
    for k in _APART:
        before = inside - k
        found.append(np.sqrt(distances[k][inside]))
        found.append(1 - np.einsum("ij,ij->i", colours[inside], colours[before]))
        found.append(1 - np.einsum("ij,ij->i", shape[inside], shape[before]) / _COARSE_LUMA)
    for half in _HALF_SPANS:
        total = distances[2 * half][inside + half]
        known = total + _NOISE / _LEVELS**2
        from_start, to_end = distances[half][inside], distances[half][inside + half]
        share = (from_start + total - to_end) / (2 * known)
        found.append(np.clip(share, -1, 2))
        found.append(np.sqrt(np.clip(from_start / known - share**2, 0, 4)))
    for k in _BLOCKS:
        changed = np.abs(light[inside] - light[inside - k])
        found.append(np.partition(changed, _COARSE_LUMA // 4, axis=1)[:, _COARSE_LUMA // 4])
    found += _moved(halved(thumbs), inside)
    steps = luma(thumbs).reshape(len(thumbs), -1)
    for k in (1, 2):
        change = cv2.absdiff(steps[inside], steps[inside - k])
        found.append(cv2.reduce(change, 1, cv2.REDUCE_SUM, dtype=cv2.CV_32F)[:, 0] / (WIDTH * HEIGHT * _LEVELS))
    return np.stack(found, 1).astype(np.float32)


def _moved(pictures: np.ndarray, inside: np.ndarray) -> list[np.ndarray]:
    """What of each picture lies outside all that the one before it shows nearby: little where things only moved."""
    count, height, width = pictures.shape
    reach = max(by for _, by in _MOVED)
    tall = np.pad(pictures, ((0, 0), (reach, reach), (0, 0)), mode="edge").reshape(-1, width)
    ranges = {}
    for by in {by for _, by in _MOVED}:
        around = np.ones((2 * by + 1, 2 * by + 1), np.uint8)
        ranges[by] = [
            np.ascontiguousarray(extreme(tall, around).reshape(count, -1, width)[:, reach:-reach]).reshape(count, -1)
            for extreme in (cv2.dilate, cv2.erode)
        ]
    flat = pictures.reshape(count, -1)

    def outside(one: np.ndarray, other: np.ndarray, by: int) -> np.ndarray:
        highest, lowest = ranges[by]
        beyond = cv2.subtract(flat[one], highest[other]) + cv2.subtract(lowest[other], flat[one])
        return cv2.reduce(beyond, 1, cv2.REDUCE_SUM, dtype=cv2.CV_32F)[:, 0] / (width * height * _LEVELS)

    return [np.sqrt(np.minimum(outside(inside, inside - k, by), outside(inside - k, inside, by))) for k, by in _MOVED]


COUNT = evidence(np.zeros((1, WIDTH * HEIGHT * 3 // 2), np.uint8)).shape[1]
