"""An overlay stays in its place, which says little if the scene does so too."""

from collections.abc import Iterable

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays._planes import Edges
from curation.scorers.overlays.bars import Box, Luma, evenly

_AROUND_PX = 24
_TRACKED_FRAMES = 4
_MATCH, _BETTER_MATCH = 0.5, 0.15  # correlations: of the same detail, and what a shift must add
_MOVED = 0.3  # of the tracked frames
_MARK_PX = 8  # around a region or beside a bar, which may belong to it
_SAME_SCENERY = 0.35  # correlation of detail; tuning videos with faint marks stay below 0.15


def moves(box: Box, number: int, frames: Luma, picture: Box) -> bool:
    """Return whether the detail that the box has in the frame of this number lies a little aside in the others."""
    near = box.grown(_AROUND_PX, _AROUND_PX).within(picture)
    place = box.moved(-near.left, -near.top)
    wanted = place.of(detail_of(near.of(frames[number])))

    def is_aside(other: Luma) -> bool:
        matches = cv2.matchTemplate(detail_of(other), wanted, cv2.TM_CCORR_NORMED)
        return bool(matches.max() > max(_MATCH, matches[place.top, place.left] + _BETTER_MATCH))

    others = evenly(np.delete(near.of(frames), number, axis=0), _TRACKED_FRAMES)
    return sum(map(is_aside, others)) > _MOVED * len(others)


def is_fixed_camera(frames: Luma, shared: Edges | None, picture: Box, boxes: Iterable[Box]) -> bool:
    """Return whether the scenery outside the boxes stays in place: in the whole source, if its detail is `shared`."""
    first, lasting = detail_of(frames[0]), detail_of(frames[-1]) if shared is None else shared.astype(np.float32)
    for box in boxes:
        box.grown(_MARK_PX, _MARK_PX).of(first)[:] = box.grown(_MARK_PX, _MARK_PX).of(lasting)[:] = 0
    first, lasting = (picture.grown(-_MARK_PX, -_MARK_PX).of(each) for each in (first, lasting))
    return bool((first * lasting).sum() > _SAME_SCENERY * np.linalg.norm(first) * np.linalg.norm(lasting))


def detail_of(image: Luma) -> NDArray[np.float32]:
    """Return the image's difference from its blurred copy."""
    levels = image.astype(np.float32)
    return np.asarray(levels - cv2.blur(levels, (5, 5)), np.float32)
