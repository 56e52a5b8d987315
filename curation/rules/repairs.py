"""What a decision says about repairs: crops and masks."""

from collections.abc import Mapping
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.clean_range import COLUMNS as RANGE_COLUMNS
from curation.clips.correction import MANUAL_CROP
from curation.clips.mask import MASKED_FROM, OVERLAY_BOXES, MaskBox
from curation.dataset.schema import BY_HAND

# ----------------------------------------------------------------------------------------------------------------------
# `overlays: mask`: a clip whose overlays no crop or trim removes is kept, and training leaves their pixels out.
#
# That holds if its mask covers little of the image and no face. A rule on NAME then reads NAME.masked, where there is
# such a score or column. A masked clip over the limit of `crop_loss` loses only its bars.

OVERLAYS = "overlays"
"""The name of the rule."""
MAX_AREA = "20%"
"""Of the image, unless the rule says otherwise."""
MAX_OF_FACE = 0.08
"""A crop may cut as much off a face's box, which is wider than the face."""
_SIDES = MaskBox._fields[:4]
_IN_TIME = (OVERLAY_BOXES, *RANGE_COLUMNS[2:])
AREA_INPUTS = (*_IN_TIME, "picture_area", *MANUAL_CROP)
LEFT_INPUTS = (*_IN_TIME, "overlay_left")
FACE_INPUTS = (*_IN_TIME, *(f"face_{side}" for side in _SIDES))
_GRID = 64  # cells along each side, so that a row of them is one integer


def mask_area(clips: pa.Table) -> np.ndarray:
    """The fraction of each clip's image, or of its manual crop, that is masked in any frame."""
    manual = np.stack([floats(clips[side]) for side in MANUAL_CROP])
    is_manual = ~np.isnan(manual[0])
    covered = _covered(clips, np.where(is_manual, manual, [[0], [0], [1], [1]]))
    return np.where(is_manual, covered, np.minimum(covered / floats(clips["picture_area"]), 1))


def mask_on_face(clips: pa.Table) -> np.ndarray:
    """The fraction of the box around each clip's main faces that is masked in any frame; 0 without faces."""
    return _covered(clips, np.stack([floats(clips[f"face_{side}"]) for side in _SIDES]))


def overlay_left_unmasked(clips: pa.Table) -> np.ndarray:
    """The probability of the likeliest overlay of each clip that is too unlikely to be masked."""
    left, boxes = floats(clips["overlay_left"]), _Boxes.of(clips)
    found = np.where(left < MASKED_FROM, left, 0) + _zeros(clips)
    np.maximum.at(found, boxes.owners, np.where(boxes.probability < MASKED_FROM, boxes.probability, 0))
    return np.asarray(found)


class _Boxes(NamedTuple):
    """The overlays of many clips in their clean ranges: the number of each one's clip, and its sides (4, boxes)."""

    owners: np.ndarray
    edges: np.ndarray
    probability: np.ndarray

    @classmethod
    def of(cls, clips: pa.Table) -> _Boxes:
        lists = clips[OVERLAY_BOXES].combine_chunks()
        if lists.null_count == len(lists) or not len(boxes := pc.list_flatten(lists)):
            return cls(np.zeros(0, np.int64), np.zeros((4, 0)), np.zeros(0))
        owners = np.asarray(pc.list_parent_indices(lists))
        start_s, end_s = (floats(clips[name])[owners] for name in _IN_TIME[1:])
        is_kept = ~((floats(boxes.field("end_s")) <= start_s) | (floats(boxes.field("start_s")) >= end_s))
        edges = np.stack([floats(boxes.field(side)) for side in _SIDES])
        return cls(owners[is_kept], edges[:, is_kept], floats(boxes.field("probability"))[is_kept])


def _covered(clips: pa.Table, region: np.ndarray) -> np.ndarray:
    """The masked fraction of a region of each frame (4, clips)."""
    found, (owners, edges, probability) = _zeros(clips), _Boxes.of(clips)
    owners, edges = owners[probability >= MASKED_FROM], edges[:, probability >= MASKED_FROM]
    corner, size = region[:2, owners], (region[2:] - region[:2])[:, owners]
    edges = np.nan_to_num((edges - np.tile(corner, (2, 1))) / np.tile(size, (2, 1)))
    masked, firsts = np.unique(owners, return_index=True)
    if len(masked):
        found[masked] = _union_areas(edges, firsts)
    return found


def _zeros(clips: pa.Table) -> np.ndarray:
    """NaN for a clip that was not searched for overlays."""
    return np.where(np.asarray(clips[OVERLAY_BOXES].is_valid()), 0.0, np.nan)


def _union_areas(edges: np.ndarray, firsts: np.ndarray) -> np.ndarray:
    """The area in the unit square of each group of boxes (4, boxes). `firsts`: where each group begins."""
    left, top, right, bottom = np.rint(np.clip(edges, 0, 1) * _GRID).astype(np.uint64)
    one = np.uint64(1)
    bits = (one << right) - (one << left)  # a shift by 64 gives 0, and the difference wraps around
    cells = np.zeros(len(firsts), np.int64)
    for row in range(_GRID):
        cells += np.bitwise_count(np.bitwise_or.reduceat(bits * ((top <= row) & (row < bottom)), firsts))
    return cells / _GRID**2


def floats(values: pa.Array | pa.ChunkedArray) -> np.ndarray:
    """The numbers as float64, with NaN for no value."""
    return np.asarray(values.cast(pa.float64(), safe=False))


# ----------------------------------------------------------------------------------------------------------------------
# What a saved decision says about `crop: auto`. `curation.clips.delivery` says what that does to a clip.


def limit_of(decision: Mapping[str, Any]) -> float | None:
    """The largest `crop_loss` of a saved decision; None if it does not crop."""
    return decision["rules"]["crop_loss"]["resolved"].get("max", 1.0) if decision.get("crop") == "auto" else None


def masks_overlays(decision: Mapping[str, Any]) -> bool:
    """Whether a saved decision says `overlays: mask`."""
    return OVERLAYS in decision["rules"]


def repairs_of(decision: Mapping[str, Any]) -> dict[str, Any]:
    """Return all by which two decisions can deliver the same clip differently."""
    return {"crop_limit": limit_of(decision), "masks": masks_overlays(decision)}


def is_delivered_alike(decision: Mapping[str, Any], repairs: Mapping[str, Any]) -> bool:
    """Whether the clips that a saved decision keeps are the same files under these `repairs_of` another one.

    A lower limit of `crop_loss` only drops clips, unless a mask or a person keeps one that is beyond it.
    """
    own = repairs_of(decision)
    if own == repairs:
        return True
    if own["crop_limit"] is None or repairs["crop_limit"] is None or own["masks"] or repairs["masks"]:
        return False
    has_manual_keeps = decision["rules"].get(BY_HAND.name, {}).get("rule", {}).get("keep")
    return own["crop_limit"] < repairs["crop_limit"] and not has_manual_keeps
