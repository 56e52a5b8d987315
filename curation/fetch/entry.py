"""A part of a source video that the inputs name."""

from typing import Any, NamedTuple

Span = tuple[float, float | None]
"""Start and end in seconds from the video's first frame; None: its end."""


class Entry(NamedTuple):
    """One row of a list, or one of the clips that the row names."""

    span: Span | None
    row: dict[str, Any]
    """What its clips carry."""
