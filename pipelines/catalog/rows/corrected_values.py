"""The columns of a corrected clip that follow from its stored ones."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from curation.clips.clean_range import CleanRange, clean_range, range_columns
from curation.clips.delivery import Delivery, plan_delivery
from curation.clips.mask import OVERLAY_BOXES, MaskBox
from curation.scorers.transcript.writing import EDITED, words_between
from pipelines.catalog.rows.journal import OVERLAY, YES

# ----------------------------------------------------------------------------------------------------------------------
# The overlays of a corrected clip: those that a person has marked, and those that a manual crop leaves in it.
#
# Each mark is a field of the journal, `overlay:LEFT,TOP,RIGHT,BOTTOM`, so marks add up. Its value is `yes` for an
# overlay, or `no` if the overlays that were found in that box are none.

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


# ----------------------------------------------------------------------------------------------------------------------
# The columns with times, for a clip that is trimmed, split or joined: its speech, overlays and clean range.
#
# Unlike a caption they need not wait for new scores: an export must not quote words that were trimmed away.

_FRAMES_PER_FILM_FRAME = 5 / 4  # of a telecined source


def delivered_columns(row: Row, delivery: Delivery) -> dict[str, Any]:
    """Return those columns of a row in which the delivered clip differs from the stored one."""
    columns, trim = delivery.columns(), delivery.trim
    if frames := delivery.format.frames:  # the end is cut off, with what is said there
        start, start_s = (trim.start, trim.start_s) if trim else (0, 0.0)
        trim = CleanRange(start, start + frames, start_s, start_s + delivery.duration_s)
    if trim is None:
        return columns
    start_s = row["start_s"] + trim.start_s
    moved = {"start_s": start_s} | retimed_speech([[{**row, EDITED: None}]], start_s, trim.duration_s)
    if row.get(EDITED) is not None:
        moved[EDITED] = words_between(row, trim.start_s, trim.end_s)
    if "start_pts" in row:
        moved["start_pts"] = row["start_pts"] + round(trim.start_s / row["time_base"])
        moved["end_pts"] = row["start_pts"] + round(trim.end_s / row["time_base"])
        moved["start_frame"] = row["start_frame"] + source_frames(row, trim.start)
    return columns | {name: value for name, value in moved.items() if name in row}


def source_frames(row: Row, frames: int) -> int:
    """Return how many frames of its source so many frames of a stored clip are."""
    return round(frames * _FRAMES_PER_FILM_FRAME) if row["scan"] == "detelecined" else frames


def retimed_repairs(seen: Sequence[Row], clip: Row) -> dict[str, Any]:
    """Return the overlays and the clean range of a corrected clip.

    Args:
        seen: the consecutive clips of its video in which they were found, each with `start_s`.
        clip: its own `start_s`, `duration_s` and `frames`.
    """
    start_s, duration_s, frames = clip["start_s"], clip["duration_s"], clip["frames"]
    columns = range_columns(None)
    if all(row.get("overlay_boxes") is not None for row in seen):
        boxes = (_clamped(each, duration_s) for each in _shifted(seen, "overlay_boxes", start_s))
        columns["overlay_boxes"] = [each for each in boxes if each["start_s"] < each["end_s"]]
    first, last = clean_range(seen[0]), clean_range(seen[-1])
    first_s = max(0.0, seen[0]["start_s"] + first.start_s - start_s) if first else 0.0
    last_s = min(duration_s, seen[-1]["start_s"] + last.end_s - start_s) if last else duration_s
    start, end = (round(time_s * frames / duration_s) for time_s in (first_s, last_s))
    if start >= end:  # all of it lies in what the repair left out
        return columns | {"crop_area": 0.0}
    if end - start == frames:
        return columns
    return columns | range_columns(CleanRange(start, end, first_s, last_s))


def retimed_speech(heard: Sequence[Sequence[Row]], start_s: float, duration_s: float) -> dict[str, Any]:
    """The columns with times, for this range of a video.

    Args:
        heard: lists of consecutive clips of that video, each with `start_s`. The first list with a column gives it.
    """
    columns: dict[str, Any] = {}
    if rows := _first_with(heard, "speech_times"):
        times = [_clamped(each, duration_s) for each in _shifted(rows, "speech_times", start_s)]
        columns["speech_times"] = [each for each in times if each["start_s"] < each["end_s"]]
        columns["speech"] = sum(each["end_s"] - each["start_s"] for each in times) / duration_s
    if rows := _first_with(heard, "transcript_words"):
        words = _shifted(rows, "transcript_words", start_s)
        inside = [each for each in words if 0 <= (each["start_s"] + each["end_s"]) / 2 < duration_s]
        texts = (words_between(row, start_s - row["start_s"], start_s + duration_s - row["start_s"]) for row in rows)
        language = next(filter(None, (row["transcript_language"] for row in rows)), None)
        columns["transcript_words"] = [_clamped(each, duration_s) for each in inside]
        columns["transcript"] = " ".join(filter(None, texts))
        columns["transcript_language"] = language if inside else None
    return columns


def _first_with(heard: Sequence[Sequence[Row]], column: str) -> Sequence[Row]:
    return next(filter(None, ([row for row in rows if row.get(column) is not None] for rows in heard)), [])


def _shifted(rows: Sequence[Row], column: str, start_s: float) -> list[dict[str, Any]]:
    return [
        each | {edge: round(row["start_s"] + each[edge] - start_s, 6) for edge in ("start_s", "end_s")}
        for row in rows
        for each in row[column]
    ]


def _clamped(span: dict[str, Any], duration_s: float) -> dict[str, Any]:
    return span | {edge: min(max(span[edge], 0.0), duration_s) for edge in ("start_s", "end_s")}
