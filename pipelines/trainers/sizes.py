"""Which size each clip is given: never larger than it is, never more pixels than asked for, and little cut off."""

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from curation.clips.delivery import Box, Delivery

Size = tuple[int, int]
"""(width, height) in pixels."""


def best(size: Size, area: int, step: int) -> Size | None:
    """The size that shows the most of a clip's picture, in pixels; None for a clip that is smaller than `step`."""
    widths = range(step, size[0] + 1, step)
    sizes = ((width, min(size[1], area // width) // step * step) for width in widths)
    return max((each for each in sizes if each[1]), key=lambda each: (_shown(each, size), each), default=None)


def _cut(size: Size, clip: Size) -> float:
    """The share of a clip's picture that is cut off when it is scaled to cover `size`."""
    ratio = (size[0] * clip[1]) / (size[1] * clip[0])
    return 1 - min(ratio, 1 / ratio)


def _shown(size: Size, clip: Size) -> float:
    """Pixels, less those that what is cut off would deserve."""
    return math.prod(size) * (1 - _cut(size, clip))


# ----------------------------------------------------------------------------------------------------------------------
# Where a clip is cut off to get a bucket's shape: around its faces, or else evenly.

COLUMNS = ("face_left", "face_top", "face_right", "face_bottom")
_FACE_HEIGHT = 0.4  # where the middle of the faces lies, from the top


def framed(delivery: Delivery, row: Mapping[str, Any], size: Size) -> Delivery:
    """The delivery with its box narrowed to the shape of `size`; the same one where the middle is the place."""
    if any(row.get(name) is None for name in COLUMNS):
        return delivery
    box = delivery.box.even()
    middle = box.middle(size)
    across = (row["face_left"] + row["face_right"]) / 2 * delivery.stored.width
    down = (row["face_top"] + row["face_bottom"]) / 2 * delivery.stored.height
    if not (0 <= across - box.left <= box.width and 0 <= down - box.top <= box.height):  # a manual crop left them out
        return delivery
    left = _within(across - middle.width / 2, box.left, box.width - middle.width)
    top = _within(down - _FACE_HEIGHT * middle.height, box.top, box.height - middle.height)
    moved = Box(left, top, *middle.size)
    return delivery if moved == middle else replace(delivery, box=moved)


def _within(wanted: float, first: int, room: int) -> int:
    """The nearest even position."""
    return first + min(max(0, 2 * round((wanted - first) / 2)), room)
