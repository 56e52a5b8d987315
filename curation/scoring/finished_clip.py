"""A clip on its way from the cut through the scoring stages to the writer."""

from dataclasses import dataclass, field
from typing import Any

import numpy as np

from curation.scoring.scorer import LumaFrames


@dataclass
class FinishedClip:
    """A clip that is cut and scored.

    Attributes:
        row: columns of `schema.CLIPS` but the media ones; a column that is not there is null.
        data: the mp4 file.
        thumbnail: a JPEG of the middle frame; empty when that frame could not be decoded.
        frames: first, middle and last frame, (H, W, 3) RGB uint8, where a later stage needs them; else empty.
        small: the frames of the 2 fps grid, (N, h, w, 3) RGB uint8, and their times in seconds (N,), where a later
            stage needs them; else None.
        luma, source: as in `ClipInput`, while the source stage scores the clip.
    """

    row: dict[str, Any]
    data: bytes | memoryview
    thumbnail: bytes | memoryview
    frames: list[np.ndarray] = field(default_factory=list)
    small: tuple[np.ndarray, np.ndarray] | None = None
    luma: LumaFrames | None = field(default=None, repr=False, compare=False)
    source: dict[str, Any] = field(default_factory=dict, repr=False, compare=False)

    @property
    def nbytes(self) -> int:
        """Bytes that the clip holds in memory."""
        pictures = sum(frame.nbytes for frame in self.frames) + (0 if self.small is None else self.small[0].nbytes)
        return len(self.data) + len(self.thumbnail) + pictures
