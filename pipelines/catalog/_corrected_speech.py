"""The transcript and the speech times of a trimmed, split or joined clip, until it is scored again.

Unlike a caption they have times, so they need not wait: an export must not quote words that were trimmed away.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from curation.scorers.transcript.words import words_between

Row = Mapping[str, Any]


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
