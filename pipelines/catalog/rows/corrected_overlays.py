"""The overlays of a corrected clip: those that a person has marked, and those that a manual crop leaves in it.

Each mark is a field of the journal, `overlay:LEFT,TOP,RIGHT,BOTTOM`, so marks add up. Its value is `yes` for an
overlay, or `no` if the overlays that were found in that box are none.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from curation.clips.delivery import plan_delivery
from curation.clips.mask import OVERLAY_BOXES, MaskBox
from pipelines.catalog.rows.journal import OVERLAY, YES

Row = Mapping[str, Any]
Sides = Sequence[float]
"""Left, top, right and bottom, in fractions of the stored frame."""

_SIDES = MaskBox._fields[:4]
_MARGIN = 0.012  # of the frame, around a mark; about what a found overlay has


def mark_field(sides: Sides) -> str:
    """Return the journal's field for this box."""
    return OVERLAY + ",".join(f"{side:.4f}" for side in sides)


def mark_sides(field: str) -> list[float]:
    """Return the box of a `mark_field`."""
    return [float(side) for side in field.removeprefix(OVERLAY).split(",")]


def sides_of(box: Row) -> list[float]:
    """Return the sides of one of a row's `overlay_boxes`."""
    return [box[side] for side in _SIDES]


def is_centred_in(box: Sides, around: Sides) -> bool:
    """Whether the middle of a box lies in another one."""
    return all(around[axis] <= (box[axis] + box[axis + 2]) / 2 <= around[axis + 2] for axis in (0, 1))


def marked_columns(row: Row, marks: Mapping[str, str], subjects: Sequence[str]) -> dict[str, Any]:
    """Return the columns that these marks change. `subjects` are the journal's values for the clip's stored clips."""
    from curation.scorers.overlays.marks import Subject, repair_columns  # brings OpenCV, which few readers need

    found = row[OVERLAY_BOXES] or []
    cleared = [mark_sides(field) for field, value in marks.items() if value != YES]
    staying = [box for box in found if not any(is_centred_in(sides_of(box), each) for each in cleared)]
    added = [_marked_box(mark_sides(field), row["duration_s"]) for field, value in marks.items() if value == YES]
    may_grow = len(staying) < len(found)
    columns = {OVERLAY_BOXES: staying + added}
    if row[OVERLAY_BOXES] is None:  # its other overlays are unknown, so no crop is known to be clean
        return columns | {"crop_area": 0.0, "overlay_left": 1.0} if added else {}
    if may_grow or (added and row["crop_area"] != 0):  # one more overlay must not bring a lost clip back
        columns |= repair_columns({**row, **columns}, [Subject(*json.loads(each)) for each in subjects], may_grow)
    return columns


def shown_boxes(row: Row, crop_limit: float | None) -> list[tuple[MaskBox, float]]:
    """Return the overlays that a clip is delivered with, in its own frame and time, each with its probability."""
    delivery, shown = plan_delivery(row, crop_limit), []
    start_s = delivery.trim.start_s if delivery.trim else 0.0
    for box in row[OVERLAY_BOXES] or ():
        stored = MaskBox._make([*sides_of(box), box["start_s"] - start_s, box["end_s"] - start_s])
        shown += [(each, box["probability"]) for each in replace(delivery, overlays=(stored,)).mask]
    return shown


def overlay_left_in_crop(row: Row) -> float | None:
    """Return the probability of the likeliest overlay inside a clip's manual crop."""
    if row[OVERLAY_BOXES] is not None:
        return max((probability for _, probability in shown_boxes(row, None)), default=0.0)
    # An earlier release stored no boxes. Until the clip is scored again, only its clean rectangle is known to be clean.
    if row["overlay_area"] and row["clean_left"] is not None:
        beyond = np.array([row[f"manual_{side}"] - row[f"clean_{side}"] for side in _SIDES]) * (-1, -1, 1, 1)
        if beyond.max() > _MARGIN:
            return 1.0
    left: float | None = row["overlay_left"]
    return left


def in_stored_frame(boxes: Sequence[Row], crop: Sides) -> list[Row]:
    """Return the boxes that a scorer has found in a manual crop, in fractions of the whole frame."""
    corner, size = np.tile(crop[:2], 2), np.tile(np.subtract(crop[2:], crop[:2]), 2)
    return [{**box, **dict(zip(_SIDES, (corner + sides_of(box) * size).tolist(), strict=True))} for box in boxes]


def _marked_box(sides: Sides, duration_s: float) -> Row:
    grown = np.clip(np.add(sides, [-_MARGIN, -_MARGIN, _MARGIN, _MARGIN]), 0, 1).tolist()
    return dict(zip(_SIDES, grown, strict=True)) | {"start_s": 0.0, "end_s": duration_s, "probability": 1.0}
