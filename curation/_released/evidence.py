"""A clip's luma frames with what is known of its bars and logos. Scorers now use `curation.scorers.frames`."""

from dataclasses import dataclass

from curation.scorers.frames import box_columns, clean_box, frames_of, part_of, picture_box
from curation.scorers.overlays.bars import Box, Luma
from curation.scorers.overlays.overlays import SourceLayout
from curation.scoring.scorer import ClipInput, LumaFrames

__all__ = ["Evidence", "clean_box", "evidence_of", "in_clean_range", "picture_box"]


@dataclass
class Evidence:
    """`frames` and `run` are those of `ClipInput.luma`.

    Attributes:
        source: None for a stored clip.
        picture: the image inside the bars.
    """

    frames: Luma
    run: Luma
    source: SourceLayout | None
    picture: Box

    def inside_bars(self, images: Luma) -> Luma:
        """Return `picture` of (..., H, W) images of the whole frame at any size, rounded inward."""
        return part_of(images, self.picture, self.frames.shape[1:])

    def columns(self, box: Box, area: str, prefix: str) -> dict[str, float]:
        """Return a box's area and edges as fractions of the frame."""
        return box_columns(box, self.frames.shape[1:], area, prefix)


def evidence_of(clip: ClipInput) -> Evidence:
    """Raises CannotScore: `no_frames`, `too_small`."""
    frames = frames_of(clip)
    return Evidence(frames.sampled, frames.run, frames.layout, frames.picture)


def in_clean_range(clip: ClipInput) -> LumaFrames:
    """Return the luma frames of a clip that lie in its clean range, or all if it has none."""
    inside = frames_of(clip).in_clean_range(clip.row)
    return LumaFrames(inside.sampled, inside.run)
