"""Say what a video of the world shows. It shares no code with the scorers of curation, and nothing in it is learned.

The ground, the bars and the logo are gray, so whatever is saturated is the shape.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache

import cv2
import numpy as np

from model.world.corpus import BAR_FRACTION, LOGO_BOX
from model.world.scenes import COLORS, DIRECTIONS, SHAPES, outline

_SIDE_PX = 64  # at which all videos are measured
_SATURATED = 90  # the largest minus the smallest channel: half of what the palest color has
_AREA = (0.04, 0.3)  # of a shape, as a fraction of the frame
_LEAST_OVERLAP = 0.7  # intersection over union with the best outline; scattered patches stay below it
_SCALES = (0.75, 0.875, 1.0, 1.125, 1.25)  # bars shrink a shape, and a crop enlarges it
_LEAST_TRAVEL = 0.05  # from the first frame to the last, as a fraction of the side
_LONGEST_STEP = 0.25  # from one frame to the next; a longer one is a cut
_BLACK, _WHITE = 20, 150


@dataclass(frozen=True)
class Track:
    """What a video shows. A word is None where the frames do not agree on one.

    Attributes:
        path: the shape's centroid in each frame, (T, 2), x and y as fractions of the side; NaN where there is none.
        has_cut: the color changes, or the shape jumps.
    """

    color: str | None
    shape: str | None
    direction: str | None
    path: np.ndarray
    has_cut: bool
    has_bars: bool
    has_logo: bool

    @property
    def travel(self) -> float:
        """The distance from the first frame to the last, as a fraction of the side."""
        return float(np.linalg.norm(self.path[-1] - self.path[0]))

    @property
    def is_still(self) -> bool:
        return self.travel < _LEAST_TRAVEL


def track(video: np.ndarray) -> Track:
    """Measure RGB uint8 frames (T, H, W, 3).

    The color must be the same in all frames, and the shape in more than half of them.
    """
    frames = np.stack([_resized(frame) for frame in video])
    masks = np.ptp(frames, axis=-1) > _SATURATED
    is_found = [_AREA[0] < mask.mean() < _AREA[1] for mask in masks]
    path = np.array(
        [_centroid(mask) if found else (np.nan, np.nan) for mask, found in zip(masks, is_found, strict=True)]
    )
    colors = {_color(frame[mask]) for frame, mask, found in zip(frames, masks, is_found, strict=True) if found}
    shapes = [_shape(mask) for mask, found in zip(masks, is_found, strict=True) if found]
    steps = np.diff(path, axis=0)
    gray = frames.min(axis=-1).mean(axis=0)
    left, top, right, bottom = (round(each * _SIDE_PX) for each in LOGO_BOX)
    bar_px = round(BAR_FRACTION * _SIDE_PX / 2)
    return Track(
        color=next(iter(colors)) if len(colors) == 1 and all(is_found) else None,
        shape=next((name for name in SHAPES if shapes.count(name) > len(frames) / 2), None),
        direction=_direction(steps),
        path=path / _SIDE_PX,
        has_cut=len(colors) > 1 or bool((np.linalg.norm(steps, axis=1) > _LONGEST_STEP * _SIDE_PX).any()),
        has_bars=bool(max(np.median(gray[:bar_px]), np.median(gray[-bar_px:])) < _BLACK),
        has_logo=bool(np.quantile(gray[top:bottom, left:right], 0.85) > _WHITE),
    )


def _resized(frame: np.ndarray) -> np.ndarray:
    interpolation = cv2.INTER_AREA if len(frame) > _SIDE_PX else cv2.INTER_CUBIC
    return cv2.resize(frame, (_SIDE_PX, _SIDE_PX), interpolation=interpolation)


def _centroid(mask: np.ndarray) -> np.ndarray:
    return np.asarray(np.argwhere(mask).mean(axis=0)[::-1])


def _color(pixels: np.ndarray) -> str:
    return min(COLORS, key=lambda name: float(np.linalg.norm(pixels.mean(axis=0) - COLORS[name])))


def _shape(mask: np.ndarray) -> str | None:
    """The shape whose outline, at the mask's centroid, overlaps it most."""

    def overlap(template: np.ndarray) -> float:
        x, y = _centroid(mask) - _centroid(template > 127)
        placed = cv2.warpAffine(template, np.array([[1, 0, x], [0, 1, y]]), mask.shape) > 127
        return float((placed & mask).sum() / (placed | mask).sum())

    best, name = max((overlap(_outline(name, scale)), name) for name in SHAPES for scale in _SCALES)
    return name if best >= _LEAST_OVERLAP else None


@cache
def _outline(shape: str, scale: float) -> np.ndarray:
    return outline(shape, _SIDE_PX, scale)


def _direction(steps: np.ndarray) -> str | None:
    """The direction in which every step goes, and the whole path at least twice as far as to the side."""
    total = steps.sum(axis=0)
    for name, along in DIRECTIONS.items():
        forward, sideways = total @ along, abs(total @ along[::-1])
        if forward >= max(_LEAST_TRAVEL * _SIDE_PX, 2 * sideways) and (steps @ along > 0).all():
            return name
    return None
