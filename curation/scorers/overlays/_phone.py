"""The controls in a recording of a phone's screen: the floating button, and the home bar at the bottom.

They have no text, so the network takes them for scenery. The button is a translucent disc that stays at the border.
In the mean of a clip's frames it is round to the pixel, as lamps and blurred lights are not.
The constants were chosen on the tuning part of tests/benchmarks/clean_clips/clean.py and of clean_footage.py.
"""

import functools

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays.bars import Luma, Rect

Levels = NDArray[np.float32]

CONTROLS = "a phone's controls"
"""The `clean_reason` of a recording that loses its end."""
_SMALLEST, _LARGEST = 0.028, 0.055  # of the frame's short side: the disc's radius
_REACH = 0.17  # of the short side: from the border to the disc's far side
_RIM_PX = 1.5  # on each side of the disc's edge
_ANGLES = np.linspace(0, 2 * np.pi, 16, endpoint=False)
_STEP_LEVELS = 12  # by which the disc is brighter than its surroundings, all around
_EVEN = 0.5  # the smallest step over the largest
_FLAT = 0.3  # of the step, by which the centre may differ from the rest; that of a blurred light is brighter
_PLATE = 2.2  # radii from the centre to the edge of the dark plate behind the disc

_BAR_ROWS = 0.05  # of the short side: the home bar lies within so much of the bottom
_BAR_PX = 3  # from its middle row to the scene
_BAR_LEVELS = 25  # by which it is brighter or darker than the scene, above and below
_BAR_WIDTHS = 0.18, 0.42  # of the frame's width: an iPhone's takes 0.26 when turned, and 0.36 upright
_OFF_CENTRE = 0.01  # of the width


def home_bar(frames: Luma) -> Rect | None:
    """Return the box of a thin, centred line at the bottom, if any of these frames has one."""
    _, height, width = frames.shape
    top = height - round(_BAR_ROWS * min(height, width))
    rows = np.pad(frames[:, top - _BAR_PX :], ((0, 0), (0, 1), (0, 0)), "edge").astype(np.int16)
    middle = rows[:, _BAR_PX:-_BAR_PX]
    above, below = middle - rows[:, : -2 * _BAR_PX], middle - rows[:, 2 * _BAR_PX :]
    is_line = (np.minimum(above, below) > _BAR_LEVELS) | (np.maximum(above, below) < -_BAR_LEVELS)
    for line in is_line[is_line[..., width // 2]]:
        gaps = np.flatnonzero(~line)
        left, right = gaps[gaps < width // 2].max(initial=-1) + 1, gaps[gaps > width // 2].min(initial=width)
        is_centred = abs((left + right) / 2 - width / 2) <= _OFF_CENTRE * width
        if is_centred and _BAR_WIDTHS[0] <= (right - left) / width <= _BAR_WIDTHS[1]:
            return Rect(int(left), top, int(right), height)
    return None


def floating_button(frames: Luma) -> Rect | None:
    """Return the box of the button with its plate, if these frames have one."""
    mean = frames.mean(axis=0, dtype=np.float32)
    height, width = mean.shape
    short = min(height, width)
    reach = round(_REACH * short)
    sides = Rect(0, 0, reach, height), Rect(width - reach, 0, width, height)
    ends = Rect(0, 0, width, reach), Rect(0, height - reach, width, height)
    # A phone that was turned has its sides at the top and the bottom.
    for border in (*sides, *ends) if width > height else sides:
        for radius in np.arange(_SMALLEST * short, _LARGEST * short).tolist():
            if centre := _disc(border.of(mean), radius):
                plate = round(_PLATE * radius)
                return Rect(*centre, *centre).grown(plate, plate).moved(border.left, border.top)
    return None


def _disc(levels: Levels, radius: float) -> tuple[int, int] | None:
    """Return the column and row of the centre of a flat bright disc with this radius, if there is one."""
    margin = round(radius + _RIM_PX)
    height, width = (side - 2 * margin for side in levels.shape)
    if min(height, width) < 1:
        return None

    def ring(distance: float) -> list[Levels]:
        """Return for each angle the level at this distance from every possible centre."""
        offsets = margin + np.rint(distance * np.stack([np.sin(_ANGLES), np.cos(_ANGLES)], axis=1)).astype(int)
        return [levels[top : top + height, left : left + width] for top, left in offsets.tolist()]

    steps = [inner - outer for inner, outer in zip(ring(radius - _RIM_PX), ring(radius + _RIM_PX), strict=True)]
    _, smallest, _, (x, y) = cv2.minMaxLoc(functools.reduce(np.minimum, steps))
    if smallest < max(_STEP_LEVELS, _EVEN * max(each[y, x] for each in steps)):
        return None
    centre, inside = (np.mean([each[y, x] for each in ring(distance)]) for distance in (0, radius - 2 * _RIM_PX))
    return (x + margin, y + margin) if abs(centre - inside) <= _FLAT * smallest else None
