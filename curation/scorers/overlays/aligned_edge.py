"""Moves the left edge of the clean rectangle to where a header crop can put it.

A job does so before the scores that look at the crop, so that they and the filters see the rectangle that is delivered.
"""

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from curation.clips.delivery import HEADER_CROPS, plan_delivery
from curation.scorers.overlays._crop import Cropper
from curation.scorers.overlays._subject import subject_weights
from curation.scorers.overlays.bars import Box, Luma

_LEAST_KEPT = 0.9  # of the rectangle's area: in a small video, the step is much of the frame


def aligned_columns(row: Mapping[str, Any], frames: Luma, crop_limit: float) -> dict[str, float]:
    """Return the columns that change; none where that would cut a face or the subject, or spare no encoding.

    Args:
        frames: the clip's whole frames at 2 fps, in gray.
    """
    delivery = plan_delivery(row, crop_limit, HEADER_CROPS)
    box, width, height = delivery.box, delivery.stored.width, delivery.stored.height
    moved = box.for_header()
    kept = math.prod(moved.size) / math.prod(box.size)
    if not _LEAST_KEPT <= kept < 1 or not replace(delivery, box=moved).may_be_copied:
        return {}
    if not row.get("crop_area") or (row.get("face_left") is not None and row["face_left"] * width < moved.left):
        return {}
    columns = {"clean_left": moved.left / width, "clean_top": moved.top / height, "crop_area": row["crop_area"] * kept}
    if plan_delivery({**row, **columns}, crop_limit).box != moved:  # the crop would exceed the decision's limit
        return {}
    scale = frames.shape[2] / width
    sides = box.left, box.top, box.left + box.width, box.top + box.height
    rectangle = Box(*(round(side * scale) for side in sides)).within(Box(0, 0, frames.shape[2], frames.shape[1]))
    strip = rectangle._replace(right=round(moved.left * scale))
    keeps_subject = Cropper(rectangle, [], subject_weights(frames, rectangle, [])).best_rectangle([strip]).area > 0
    return columns if keeps_subject else {}
