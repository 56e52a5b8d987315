"""A part of a source video that the inputs name."""

import re
from typing import Any, NamedTuple

Time = float | str
"""Seconds as a player shows them, or a text that counts frames from the first: a timecode (`00:00:04:12`), a frame
number (`108f`), or a sum of these and seconds (`108f+2.5`)."""
Span = tuple[Time, Time | None]
"""Start and end; None: the video's end."""

TIMECODE = re.compile(r"(\d+)[:;]([0-5]\d)[:;]([0-5]\d)([:;])(\d\d?)")
"""SMPTE's `H:MM:SS:FF`; a semicolon before the frames means drop-frame counting."""


class Entry(NamedTuple):
    """One row of a list, or one of the clips that the row names."""

    span: Span | None
    row: dict[str, Any]
    """What its clips carry."""


def is_timecode(time: str) -> bool:
    return bool(TIMECODE.match(time))


def seconds_at(time: Time, rate_fps: float) -> float:
    """Raises ValueError as `frame_at` does."""
    return frame_at(time, rate_fps) / rate_fps if isinstance(time, str) else time


def frame_at(time: str, rate_fps: float) -> int:
    """The number of frames before a time. Raises ValueError for a timecode that this frame rate does not have."""
    return sum(_frames(term, rate_fps) for term in time.split("+"))


def _frames(term: str, rate_fps: float) -> int:
    if not (found := TIMECODE.fullmatch(term)):
        return int(term[:-1]) if term.endswith("f") else round(float(term) * rate_fps)
    hours, minutes, seconds, frames = map(int, found.group(1, 2, 3, 5))
    per_second = round(rate_fps)  # at 29.97 fps, a timecode's second has 30 frames
    if frames >= per_second:
        raise ValueError(f"the timecode {term} is not one of {rate_fps:.4g} fps")
    minutes += 60 * hours
    count = (60 * minutes + seconds) * per_second + frames
    if found[4] == ";" and per_second % 30 == 0 and per_second != rate_fps:
        count -= per_second // 15 * (minutes - minutes // 10)  # the numbers skipped in nine minutes out of ten
    return count
