"""The part of a clip that `crop: auto` delivers where a flaw covers only the rest, such as a title or a fade."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from curation.clips.clip import Stretch

COLUMNS = ("clean_start_frame", "clean_end_frame", "clean_start_s", "clean_end_s")
"""A `CleanRange` in a row of `clips/`. They are null for a clip that is not trimmed."""


class CleanRange(NamedTuple):
    """The frames `[start, end)` of a clip, and the times of these two edges from its first frame."""

    start: int
    end: int
    start_s: float
    end_s: float

    @property
    def span(self) -> Stretch:
        return Stretch(self.start, self.end - self.start)

    @property
    def duration_s(self) -> float:
        return self.end_s - self.start_s


def clean_range(row: Mapping[str, Any]) -> CleanRange | None:
    """Return the range that a clip's row has, or None if all of the clip is as good as any part."""
    return None if row.get(COLUMNS[0]) is None else CleanRange(*(row[name] for name in COLUMNS))


def range_columns(found: CleanRange | None) -> dict[str, Any]:
    """Return the columns that store a range, or that it has none."""
    return dict(zip(COLUMNS, found, strict=True)) if found else dict.fromkeys(COLUMNS)
