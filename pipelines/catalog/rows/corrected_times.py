"""The columns with times, for a clip that is trimmed, split or joined: its speech, overlays and clean range.

Unlike a caption they need not wait for new scores: an export must not quote words that were trimmed away.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from curation.clips.clean_range import CleanRange, clean_range, range_columns
from curation.clips.delivery import Delivery
from curation.scorers.transcript.writing import EDITED, words_between

Row = Mapping[str, Any]
_FRAMES_PER_FILM_FRAME = 5 / 4  # of a telecined source


def delivered_columns(row: Row, delivery: Delivery) -> dict[str, Any]:
    """Return those columns of a row in which the delivered clip differs from the stored one."""
    columns, trim = delivery.columns(), delivery.trim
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
