"""A clip's mask: the overlays that stay in it, and that training should not learn from.

It is a list of boxes, each with a time range. The mask of a frame is the union of the boxes that are there at its time.
"""

import math
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

MASK = "loss_mask"
"""The key of the boxes in the JSON of a shard's sample."""
OVERLAY_BOXES = "overlay_boxes"
"""The column that masks are made of."""
MASKED_FROM = 0.6
"""The probability from which an overlay is masked. Above it, `clean` drops a clip that still shows one."""
_ROUNDING_PX = 0.01  # a side that lies on a pixel's edge does not take the next pixel too
_ROUNDING_S = 0.001  # of stored times


class MaskBox(NamedTuple):
    """A rectangle in fractions of the upright frame, and when it is there, in seconds from the clip's first frame."""

    left: float
    top: float
    right: float
    bottom: float
    start_s: float
    end_s: float


Mask = tuple[MaskBox, ...]


def stored_mask(row: Mapping[str, Any]) -> Mask:
    """The overlays of a clip's row, in its whole frame and from its first frame."""
    likely = (box for box in row.get(OVERLAY_BOXES) or () if box["probability"] >= MASKED_FROM)
    return tuple(MaskBox._make(box[name] for name in MaskBox._fields) for box in likely)


def mask_between(mask: Mask, start_s: float, end_s: float) -> Mask:
    """The mask of this part of a clip, timed from the part's start."""
    return tuple(
        box._replace(start_s=max(box.start_s, start_s) - start_s, end_s=min(box.end_s, end_s) - start_s)
        for box in mask
        if min(box.end_s, end_s) - max(box.start_s, start_s) > _ROUNDING_S
    )


def parse_mask(value: Any) -> Mask:
    """The mask from its form in JSON: a list of objects with the keys of `MaskBox`, or null. Raises ValueError."""
    try:
        boxes = tuple(MaskBox._make(float(box[name]) for name in MaskBox._fields) for box in value or ())
    except LookupError, TypeError, ValueError:
        keys = ", ".join(MaskBox._fields)
        raise ValueError(f"`{MASK}` must be a list of objects with {keys}, not {value!r:.80}") from None
    for box in boxes:
        if not (0 <= box.left < box.right <= 1 and 0 <= box.top < box.bottom <= 1 and box.start_s < box.end_s):
            raise ValueError(f"`{MASK}` has the box {list(box)}: it must be in fractions of the frame, and not empty")
    return boxes


def mask_data(mask: Mask) -> list[dict[str, float]]:
    """The inverse of `parse_mask`."""
    return [{name: round(value, 6) for name, value in box._asdict().items()} for box in mask]


def draw_mask(mask: Iterable[MaskBox], times_s: ArrayLike, size: tuple[int, int]) -> NDArray[np.bool_]:
    """Which pixels a box touches at each time, as (times, height, width). `size` is (width, height)."""
    width, height = size
    times = np.asarray(times_s) + _ROUNDING_S
    covered = np.zeros((len(times), height, width), bool)
    for box in mask:
        is_there = (box.start_s <= times) & (times < box.end_s)
        covered[is_there, _touched(box.top, box.bottom, height), _touched(box.left, box.right, width)] = True
    return covered


def _touched(start: float, end: float, pixels: int) -> slice:
    return slice(math.floor(start * pixels + _ROUNDING_PX), math.ceil(end * pixels - _ROUNDING_PX))
