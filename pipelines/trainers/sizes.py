"""Which size each clip is given: never larger than it is, never more pixels than asked for, and little cut off.

Few sizes are enough here, too. So films of nearly one shape share the size of the commonest among them.
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from curation.clips.delivery import Box, Delivery

Size = tuple[int, int]
"""(width, height) in pixels."""

_MOST_CUT = 0.08
"""Share of the picture that may be cut off so that a clip can share a size: 1.85:1 joins 16:9, 2.39:1 does not."""


def choose(clips: Counter[Size], area: int, step: int, known: Iterable[Size] = ()) -> dict[Size, Size]:
    """The size for each size of clips; one that is smaller than `step` gets none.

    Args:
        clips: how much there is of each size; the commonest choose first.
        area: pixels that no result exceeds.
        step: width and height are multiples of it.
        known: sizes that are used already, if they fit.
    """
    chosen: dict[Size, Size] = {}
    used = list(known)
    for size, _ in sorted(clips.items(), key=lambda each: (-each[1], each[0])):
        fitting = [each for each in used if _fits(each, size, area) and _cut(each, size) <= _MOST_CUT]
        # Not a size that is much smaller than the clip could have.
        own = best(size, area, step)
        fitting = [each for each in fitting if own is None or math.prod(each) >= (1 - 2 * _MOST_CUT) * math.prod(own)]
        found = max(fitting, key=lambda each: _shown(each, size), default=own)
        if found is not None:
            chosen[size] = found
            used.append(found)
    return chosen


def best(size: Size, area: int, step: int) -> Size | None:
    """The size that shows the most of a clip's picture, in pixels; None for a clip that is smaller than `step`."""
    widths = range(step, size[0] + 1, step)
    sizes = ((width, min(size[1], area // width) // step * step) for width in widths)
    return max((each for each in sizes if each[1]), key=lambda each: (_shown(each, size), each), default=None)


def _fits(size: Size, clip: Size, area: int) -> bool:
    return size[0] <= clip[0] and size[1] <= clip[1] and math.prod(size) <= area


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
