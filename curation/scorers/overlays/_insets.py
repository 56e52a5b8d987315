"""A second video in a corner, square or round. The network misses many that are small, round or have no rim.

Its outline is a seam: an edge that is exact to the pixel and stays in place, while the image inside it changes.
The constants were chosen on insets that were composed on the tuning part of tests/benchmarks/clean_clips/clean.py.
"""

import itertools
from collections.abc import Iterable

import cv2
import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from curation.scorers.overlays.bars import Luma, Rect, evenly

Seams = NDArray[np.uint8]
Outline = tuple[float, int, int]
"""Of a shape at the top left: in how many frames its mean pixel is a seam, and its right and bottom edges."""

_FRAMES = 5
_MARGIN, _SMALLEST, _LARGEST = 0.08, 0.22, 0.5  # of the short side: the widest gap to the border, and an inset's size
_SEAM_LEVELS = 3
_SQUARE, _ROUND = 0.8, 0.5  # the least of an outline that is a seam; other tuning clips stay below 0.78 and 0.49
_SUSPECTED_SQUARE = 0.55  # where the network leans towards an inset too
_CHANCE = 0.7  # of the mean of all circles is taken off, since in a static texture some circle has seams all around
_BEYOND_PX = 16  # an inset's sides end at its corner, and those of shelves and tiles go on
_CHANGE_LEVELS, _CHANGED = 20, 0.1  # at least this fraction of an inset changes by so much
_SHORTEST_SIDE_PX, _ASIDE_PX = 32, 20  # the second is how far the network may misplace a side
_WHOLE_SIDE = 0.48  # of a side; 61 of 62 composed insets have more, and screens in a scene up to 0.41
_DIVIDER = 0.6  # of a row or column; their split screens have at least 0.74
_ANGLES = np.linspace(0, 2 * np.pi, 48, endpoint=False)  # times `_FRAMES`, they fit into a byte


def corner_inset(frames: Luma, picture: Rect, *, is_suspected: bool = False) -> Rect | None:
    """Return the box from a corner to the far sides of an inset, if this part of a clip's frames has one."""
    frames, width, height = picture.of(evenly(frames, _FRAMES)), picture.width, picture.height
    if min(width, height) * _SMALLEST < _BEYOND_PX:
        return None
    across, down = _seams(frames), _seams(np.stack([cv2.transpose(frame) for frame in frames])).T
    shapes = (_rectangle, _SUSPECTED_SQUARE if is_suspected else _SQUARE), (_circle, _ROUND)
    for y_step, x_step, (best_outline, least) in itertools.product((1, -1), (1, -1), shapes):
        seams, x, y = best_outline(across[::y_step, ::x_step], down[::y_step, ::x_step])
        box = Rect(0, 0, x, y).moved(0 if x_step > 0 else width - x, 0 if y_step > 0 else height - y)
        if seams > least * len(frames) and (np.ptp(box.of(frames), axis=0) > _CHANGE_LEVELS).mean() > _CHANGED:
            return box.moved(picture.left, picture.top)
    return None


def has_straight_outline(frames: Luma, marked: Iterable[Rect]) -> bool:
    """Return whether the frames have the line of a split screen, or a window's sides around a `marked` box.

    A screen in the scene is tilted or in perspective, or moves with the camera. Doors and tables have straight edges
    too, but not where the network suspects the inset.
    """
    frames = evenly(frames, _FRAMES)
    level, upright = _exact_edges(frames), _exact_edges(frames.mT)
    if any(edges.mean(axis=1).max(initial=0) > _DIVIDER for edges in (level, upright)):
        return True
    return any(
        _has_side(level, box) and _has_side(upright, Rect(box.top, box.left, box.bottom, box.right))
        for box in marked
        if min(box.width, box.height) >= _SHORTEST_SIDE_PX
    )


def _has_side(edges: NDArray[np.float32], box: Rect) -> bool:
    """Return whether an edge runs along most of the top or the bottom of a box."""
    rows = edges[:, box.left : box.right].mean(axis=1)
    near = (rows[max(0, row - _ASIDE_PX) : row + _ASIDE_PX] for row in (box.top, box.bottom))
    return any(each.max(initial=0) > _WHOLE_SIDE for each in near)


def _exact_edges(frames: Luma) -> NDArray[np.float32]:
    """Return for each pixel in what fraction of the frames a level edge is steepest in its row."""
    steps = np.abs(np.diff(frames.astype(np.int16), axis=1))
    is_steepest = steps[:, 1:-1] >= np.maximum(steps[:, :-2], steps[:, 2:])
    return np.asarray((is_steepest & (steps[:, 1:-1] > _SEAM_LEVELS)).mean(axis=0, dtype=np.float32))


def _seams(frames: Luma) -> Seams:
    """Return for each pixel in how many frames the step from above is far larger than one two rows away."""
    counts = np.zeros(frames.shape[1:], np.uint8)
    for frame in frames:
        steps = cv2.absdiff(frame[1:], frame[:-1])
        counts[3:-2] += steps[2:-2] > cv2.convertScaleAbs(np.minimum(steps[:-4], steps[4:]), alpha=2, beta=_SEAM_LEVELS)
    return counts


def _rectangle(across: Seams, down: Seams) -> Outline:
    """Only the weaker of the two inner sides counts, since the outer ones may lie on the border."""
    margin, least = (round(each * min(across.shape)) for each in (_MARGIN, _SMALLEST))
    quarter = np.s_[: across.shape[0] // 2 + _BEYOND_PX, : across.shape[1] // 2 + _BEYOND_PX]

    def sides(seams: Seams) -> NDArray[np.float32]:
        sums = seams[margin:, least:-_BEYOND_PX].cumsum(axis=0, dtype=np.float32)
        ends = np.arange(least - margin, len(sums) - _BEYOND_PX)
        beyond = (sums[ends + _BEYOND_PX] - sums[ends + 1]) / _BEYOND_PX
        return np.asarray(sums[ends] / (ends[:, None] + 1).astype(np.float32) - beyond / 2)

    both = np.minimum(sides(across[quarter].T).T, sides(down[quarter]))
    y, x = np.unravel_index(both.argmax(), both.shape)
    return float(both.max()), least + int(x) + 1, least + int(y) + 1


def _circle(across: Seams, down: Seams) -> Outline:
    short = min(across.shape)
    margin, reach = round(_MARGIN * short), round((_MARGIN + _LARGEST) * short) + 2
    # A circle's edge lies between pixels, so either of two counts.
    thick = [np.maximum(across[:reach, :reach], across[1 : reach + 1, :reach])]
    thick.append(np.maximum(down[:reach, :reach], down[:reach, 1 : reach + 1]))
    shifted = sliding_window_view(np.stack(thick), (margin, margin), axis=(1, 2))
    radii = np.arange(_SMALLEST * short / 2, _LARGEST * short / 2)
    rows, columns = (np.rint(np.outer(1 + wave(_ANGLES), radii)).astype(int) for wave in (np.sin, np.cos))
    is_upright = np.abs(np.cos(_ANGLES)) > np.abs(np.sin(_ANGLES))
    sums = shifted[is_upright.astype(int)[:, None], rows, columns].sum(axis=0, dtype=np.uint8)
    which, y, x = np.unravel_index(sums.argmax(), sums.shape)
    seams = (sums.max() - _CHANCE * sums.mean()) / len(_ANGLES)
    return seams, int(x + 2 * radii[which]) + 1, int(y + 2 * radii[which]) + 1
