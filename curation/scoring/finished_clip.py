"""A clip on its way from the cut through the scoring stages to the writer."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import numpy as np

from curation.scoring.scorer import LumaFrames

if TYPE_CHECKING:
    from curation.clips.clean_range import CleanRange
    from curation.clips.delivery import Box


@dataclass
class Cropped:
    """The part of a clip that is delivered, with its own `frames` and `small` as in `FinishedClip`."""

    box: Box
    frames: list[np.ndarray] = field(default_factory=list)
    small: tuple[np.ndarray, np.ndarray] | None = None
    trim: CleanRange | None = None

    @property
    def scored_on(self) -> str:
        """What a score of these frames records."""
        edges = (self.trim.start, self.trim.end) if self.trim else ()
        return ",".join(map(str, (*self.box, *edges)))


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
        cropped: None unless the job's decision crops or trims the clip.
        rough: the grey 2 fps frames that are nearest to `frames`, where a later stage asks for these; else empty.
        luma, source: as in `ClipInput`, while the source stage scores the clip.
    """

    row: dict[str, Any]
    data: bytes | memoryview
    thumbnail: bytes | memoryview
    frames: list[np.ndarray] = field(default_factory=list)
    small: tuple[np.ndarray, np.ndarray] | None = None
    cropped: Cropped | None = None
    luma: LumaFrames | None = field(default=None, repr=False, compare=False)
    source: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)
    rough: list[np.ndarray] = field(default_factory=list)

    @property
    def nbytes(self) -> int:
        """Bytes that the clip holds in memory."""
        images = [image for view in self._views for image in view.frames] + self.rough
        images += [view.small[0] for view in self._views if view.small is not None]
        return len(self.data) + len(self.thumbnail) + sum(image.nbytes for image in images)

    def keep_frames(self, *, key_frames: bool, small_frames: bool) -> None:
        """Free the frames that no later stage needs."""
        self.rough = self.rough if key_frames else []
        for view in self._views:
            view.frames = view.frames if key_frames else []
            view.small = view.small if small_frames else None

    @property
    def _views(self) -> list[FinishedClip | Cropped]:
        return [self] if self.cropped is None else [self, self.cropped]
