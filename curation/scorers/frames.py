"""What several scorers derive from a clip's frames: the image inside the bars, and the scene that is delivered."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.clips.clean_range import CleanRange, clean_range
from curation.clips.delivery import CROP_SUBJECT, is_ample
from curation.clips.frames import ClipFrames
from curation.clips.mask import OVERLAY_BOXES
from curation.errors import CannotScore
from curation.scorers.flaws.in_time import TimeFlaws, time_flaws
from curation.scorers.flaws.stillness import snow_fraction, still_fraction
from curation.scorers.motion.path import CameraPath, camera_path
from curation.scorers.overlays.bars import Luma, Rect, inside_bars, snapped
from curation.scoring.scorer import ClipInput
from curation.video import repeats

_MIN_SIDE_PX = 16
_SCRAP_LOSS = 0.5
_ROUNDING_S = 0.001  # of the stored times of overlays


@dataclass(eq=False, repr=False)
class Scene:
    """The part of a clip that has no bars, overlays or flawed ends. The scores of quality and the camera measure it.

    Attributes:
        sampled, run: parts of those of `ClipFrames`.
        times_s: when each frame of `run` starts.
        overlays: the possible ones that the crop has left in `sampled`.
    """

    sampled: Luma
    run: Luma
    times_s: NDArray[np.float64]
    rate_fps: float
    overlays: Sequence[Rect] = ()

    @cached_property
    def changes(self) -> repeats.Changes:
        """How much each frame of `run` differs from the one before."""
        return repeats.frame_changes(self.run)

    @cached_property
    def repeated(self) -> NDArray[np.bool_]:
        """Which frames of `run` are regular repeats."""
        return repeats.find_repeats(self.changes, self.rate_fps)

    @cached_property
    def true_fps(self) -> float:
        """The frame rate without them."""
        return repeats.true_fps(self.changes, self.rate_fps) if self.repeated.any() else self.rate_fps

    @cached_property
    def stillness(self) -> float:
        """The fraction of the time in which only a still image or noise shows. Raises CannotScore: `too_short`."""
        if min(len(self.sampled), len(self.run)) < 2:
            raise CannotScore("too_short", "motion shows between two frames")
        return max(still_fraction(self.sampled, self.overlays), snow_fraction(self.run))

    @cached_property
    def camera_path(self) -> CameraPath:
        """The camera's path through `run`. Raises CannotScore: `too_short`."""
        if len(self.run) < 2:
            raise CannotScore("too_short", "motion shows between two frames")
        return camera_path(self.run[~self.repeated], self.times_s[~self.repeated])


def picture_of(clip: ClipInput) -> Rect:
    """Return the image inside the bars, in pixels of `sampled`. Raises CannotScore: `too_small`."""
    if min(clip.row["width"], clip.row["height"]) < _MIN_SIDE_PX:
        raise CannotScore("too_small", f"below {_MIN_SIDE_PX} px a side")
    stored = picture_box(clip.row, *clip.decoded.sampled.shape[1:])
    return stored or clip.decoded.cached("picture", lambda: _find_picture(clip))


def _find_picture(clip: ClipInput) -> Rect:
    of_video = Rect(*clip.source.picture) if clip.source.picture else None
    found = inside_bars(clip.decoded.sampled, of_video)
    if of_video:
        return snapped(found, of_video, clip.decoded.sampled.shape[1:])
    of_job = picture_box(clip.source.job_findings, *clip.decoded.sampled.shape[1:])
    if of_job is None:
        return found
    in_both = found.within(of_job)
    return in_both if in_both.area else of_job


def picture_px(clip: ClipInput) -> tuple[float, float]:
    """Return the width and height of `picture_of` in pixels of the video."""
    picture, (_, height, width) = picture_of(clip), clip.decoded.sampled.shape
    return picture.width / width * clip.row["width"], picture.height / height * clip.row["height"]


def without_bars(clip: ClipInput, images: Luma) -> Luma:
    """Return `picture_of` in (..., H, W) images of the clip's whole frame at any size, rounded inward."""
    y, x = np.divide(images.shape[-2:], clip.decoded.sampled.shape[1:])
    left, top, right, bottom = np.multiply(picture_of(clip), (x, y, x, y)).round(6)
    return Rect(math.ceil(left), math.ceil(top), int(right), int(bottom)).of(images)


def time_flaws_of(clip: ClipInput, trim: CleanRange | None = None) -> TimeFlaws:
    """Return the replayed and flickering frames of `run`, or of its part in a range."""
    run = clip.decoded.run[_in_range(clip.decoded, trim)[1]]
    return clip.decoded.cached(("flaws", trim), lambda: time_flaws(without_bars(clip, run), clip.row["rate_fps"]))


def scene_of(clip: ClipInput, row: Mapping[str, Any]) -> Scene:
    """Return the frames in the clean rectangle and range of this row. Scorers share it, and what it derives."""
    frames, trim = clip.decoded, clean_range(row)
    clean = clean_box(row, *frames.sampled.shape[1:])
    box = picture_of(clip) if clean is None or _is_scrap(clip, clean, row) else clean

    def make() -> Scene:
        is_sampled, in_run = _in_range(frames, trim)
        small = Rect(*(edge * frames.run.shape[1] // frames.sampled.shape[1] for edge in box))
        sampled, run = box.of(frames.sampled[is_sampled]), small.of(frames.run[in_run])
        overlays = _overlay_boxes(row, frames.sampled.shape[1:], box)
        return Scene(sampled, run, frames.edges_s[frames.in_run[in_run]], row["rate_fps"], overlays)

    return frames.cached(("scene", box, trim), make)


def _in_range(frames: ClipFrames, trim: CleanRange | None) -> tuple[slice, slice]:
    """Return the parts of `sampled` and of `run` in a range; all of both if no sampled frame is in it."""
    if trim is not None:
        first, stop = np.searchsorted(frames.numbers, [trim.start, trim.end])
        if first < stop:
            before = frames.in_run.start
            return slice(first, stop), slice(max(0, trim.start - before), max(0, trim.end - before))
    return slice(None), slice(None)


def _is_scrap(clip: ClipInput, box: Rect, row: Mapping[str, Any]) -> bool:
    """Return whether a clean rectangle is what titles leave over, which says little about the clip."""
    picture = picture_of(clip)
    loss = 1 - box.area / picture.area
    sides_px = np.multiply(picture_px(clip), (box.width / picture.width, box.height / picture.height))
    return loss > _SCRAP_LOSS and not is_ample(loss, sides_px.min(), row.get(CROP_SUBJECT) or 0)


def _overlay_boxes(row: Mapping[str, Any], shape: Sequence[int], part: Rect) -> list[Rect]:
    """Return the possible overlays in a clip's clean range, in pixels of a part of a frame of this height and width."""
    (height, width), trim, boxes = shape, clean_range(row), []
    for overlay in row.get(OVERLAY_BOXES) or ():
        if trim and (overlay["end_s"] <= trim.start_s + _ROUNDING_S or overlay["start_s"] >= trim.end_s - _ROUNDING_S):
            continue
        sides = np.multiply([overlay[name] for name in Rect._fields], (width, height) * 2)
        if (box := Rect(*sides.round().astype(int).tolist()).within(part)).area:
            boxes.append(box.moved(-part.left, -part.top))
    return boxes


def box_columns(box: Rect, shape: Sequence[int], area: str, prefix: str) -> dict[str, float]:
    """Return a box's area and edges as fractions of a frame of this height and width."""
    height, width = shape
    edges = zip(Rect._fields, box, (width, height) * 2, strict=True)
    return {area: box.area / (width * height)} | {f"{prefix}_{name}": at / side for name, at, side in edges}


def clean_box(row: Mapping[str, Any], height: int, width: int) -> Rect | None:
    """Return a clip's clean rectangle in a frame of this size, or None if it has none."""
    # Inward, because an edge at a bar may lie inside a pixel of this size.
    return _box(row, "clean", height, width, inward=0.49) if row.get("crop_area") else None


def picture_box(row: Mapping[str, Any], height: int, width: int) -> Rect | None:
    """Return the stored image inside the bars in a frame of this size, or None if the clip has none."""
    return _box(row, "crop", height, width) if row.get("picture_area") else None


def _box(row: Mapping[str, Any], prefix: str, height: int, width: int, inward: float = 0) -> Rect:
    sides = zip(Rect._fields, (width, height) * 2, (inward, inward, -inward, -inward), strict=True)
    return Rect(*(round(row[f"{prefix}_{name}"] * side + shift) for name, side, shift in sides))
