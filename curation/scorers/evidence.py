"""A clip's luma frames with what is known of its bars and logos, for the scorers that set `needs_luma`."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np

from curation.clips.clean_range import clean_range
from curation.clips.correction import JOB_FINDINGS
from curation.errors import CannotScore
from curation.scorers.overlays.bars import Box, Luma, inside_bars
from curation.scorers.overlays.overlays import SourceLayout
from curation.scoring.scorer import ClipInput, LumaFrames

_MIN_SIDE_PX = 16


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
        y, x = (ours / theirs for ours, theirs in zip(images.shape[-2:], self.frames.shape[1:], strict=True))
        left, top, right, bottom = np.multiply(self.picture, (x, y, x, y)).round(6)
        return Box(math.ceil(left), math.ceil(top), int(right), int(bottom)).of(images)

    def columns(self, box: Box, area: str, prefix: str) -> dict[str, float]:
        """A box's area and edges as fractions of the frame."""
        _, height, width = self.frames.shape
        edges = zip(Box._fields, box, (width, height) * 2, strict=True)
        return {area: box.area / (width * height)} | {f"{prefix}_{name}": at / side for name, at, side in edges}


def evidence_of(clip: ClipInput) -> Evidence:
    """Raises CannotScore: `no_frames`, `too_small`."""
    if clip.luma is None or not len(clip.luma.frames):
        raise CannotScore("no_frames", "no frame was decoded")
    if min(clip.row["width"], clip.row["height"]) < _MIN_SIDE_PX:
        raise CannotScore("too_small", f"below {_MIN_SIDE_PX} px a side")
    (frames, run), layout = clip.luma, clip.source.get("layout")
    if picture := picture_box(clip.row, *frames.shape[1:]):  # the bars have been found
        return Evidence(frames, run, layout, picture)
    picture = inside_bars(frames, layout.picture if layout else None)
    if of_job := picture_box(clip.source.get(JOB_FINDINGS, {}), *frames.shape[1:]):
        in_both = picture.within(of_job)
        picture = in_both if in_both.area else of_job
    return Evidence(frames, run, layout, picture)


def clean_box(row: Mapping[str, Any], height: int, width: int) -> Box | None:
    """A clip's clean rectangle in a frame of this size; None if it has none."""
    # Inward, because an edge at a bar may lie inside a pixel of this size.
    return _box(row, "clean", height, width, inward=0.49) if row.get("crop_area") else None


def picture_box(row: Mapping[str, Any], height: int, width: int) -> Box | None:
    """The stored image inside the bars, in pixels of frames of this size; None if the clip has none."""
    return _box(row, "crop", height, width) if row.get("picture_area") else None


def in_clean_range(clip: ClipInput) -> LumaFrames:
    """Return the luma frames of a clip that lie in its clean range, or all if it has none."""
    assert clip.luma is not None
    (frames, run), trim, timing = clip.luma, clean_range(clip.row), clip.source.get("timing")
    if trim is None or timing is None:
        return clip.luma
    is_inside = (timing.numbers >= trim.start) & (timing.numbers < trim.end)
    run_start = (len(timing.edges_s) - 1 - len(run)) // 2  # that of a very long clip is its middle
    run = run[max(0, trim.start - run_start) : max(0, trim.end - run_start)]
    return LumaFrames(frames[is_inside], run) if is_inside.any() else clip.luma


def _box(row: Mapping[str, Any], prefix: str, height: int, width: int, inward: float = 0) -> Box:
    sides = zip(Box._fields, (width, height) * 2, (inward, inward, -inward, -inward), strict=True)
    return Box(*(round(row[f"{prefix}_{name}"] * side + shift) for name, side, shift in sides))
