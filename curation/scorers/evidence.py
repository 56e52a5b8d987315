"""What the built-in scorers of the source stage see of a clip beyond its small frames."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from curation.errors import CannotScore
from curation.scorers.overlays.bars import Box, Luma, inside_bars
from curation.scorers.overlays.overlays import SourceLayout
from curation.scoring.scorer import ClipInput

_MIN_SIDE_PX = 16


@dataclass
class Evidence:
    """See `curation.video.luma.ClipLuma` for `frames` and `run`. A stored clip has no `source`."""

    frames: Luma
    run: Luma
    source: SourceLayout | None
    continuity: float | None = None  # where shot detection gave it

    @cached_property
    def picture(self) -> Box:
        """The image inside the bars."""
        return inside_bars(self.frames, self.source.picture if self.source else None)

    def columns(self, box: Box, area: str, prefix: str) -> dict[str, float]:
        """A box's area and edges as fractions of the frame."""
        _, height, width = self.frames.shape
        edges = zip(Box._fields, box, (width, height) * 2, strict=True)
        return {area: box.area / (width * height)} | {f"{prefix}_{name}": at / side for name, at, side in edges}


def evidence_of(clip: ClipInput) -> Evidence:
    """Raises CannotScore: `no_frames`, `too_small`."""
    evidence: Evidence | None = clip._evidence
    if evidence is None or not len(evidence.frames):
        raise CannotScore("no_frames", "no frame was decoded")
    if min(clip.frames.shape[1:3]) < _MIN_SIDE_PX:
        raise CannotScore("too_small", f"below {_MIN_SIDE_PX} px a side")
    return evidence


def clean_box(row: Mapping[str, Any], height: int, width: int) -> Box | None:
    """A clip's clean rectangle in a frame of this size; None if it has none."""
    if not row.get("crop_area"):
        return None
    return Box(
        *(round(row[f"clean_{name}"] * side) for name, side in zip(Box._fields, (width, height) * 2, strict=True))
    )
