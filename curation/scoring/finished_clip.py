"""A clip on its way from the cut through the scoring stages to the writer."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

from curation.clips.clean_range import clean_range
from curation.errors import CannotDecode

if TYPE_CHECKING:
    from curation.clips.frames import ClipFrames


@dataclass
class FinishedClip:
    """All that travels between stages. No frame does: each stage decodes what it needs from `data`.

    Attributes:
        row: columns of `schema.CLIPS` but the media ones; a column that is not there is null.
        data: the mp4 file.
        thumbnail: a JPEG of the middle frame; None until it is made, and empty if that frame cannot be decoded.
        evidence: see `curation.clips.evidence`; empty if there is none.
    """

    row: dict[str, Any]
    data: bytes | memoryview
    thumbnail: bytes | memoryview | None = b""
    evidence: bytes | memoryview = b""

    @cached_property
    def frames(self) -> ClipFrames:
        """What the scorers of one stage share."""
        from curation.clips.frames import ClipFrames  # decoders, which a reader of the tables does not need

        return ClipFrames(self.data, self.row.get("start_s") or 0.0)

    def add_thumbnail(self) -> None:
        """Make it, unless it has one. Pages show it for the delivered clip, so it is from the clean range."""
        if self.thumbnail is None:
            try:
                self.thumbnail = self.frames.thumbnail(clean_range(self.row))
            except CannotDecode:
                self.thumbnail = b""

    def free_frames(self) -> None:
        vars(self).pop("frames", None)
