"""A clip's gray frames with their times, and what several scorers derive from them."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from curation.clips.clean_range import clean_range
from curation.clips.delivery import CROP_SUBJECT, is_ample
from curation.clips.mask import OVERLAY_BOXES
from curation.cuts.cut import Cut
from curation.errors import CannotScore
from curation.scorers.flaws.in_time import TimeFlaws, time_flaws
from curation.scorers.flaws.stillness import snow_fraction, still_fraction
from curation.scorers.motion.path import CameraPath, camera_path
from curation.scorers.overlays.bars import Luma, Rect, inside_bars
from curation.scoring.scorer import ClipInput
from curation.video import repeats
from curation.video.clip_frames import decoded_luma
from curation.video.luma import Timing

if TYPE_CHECKING:
    from curation.scorers.overlays.overlays import SourceLayout

# ----------------------------------------------------------------------------------------------------------------------
# The part of a clip that has no bars, overlays or flawed ends. The scores of quality and of the camera measure it.


@dataclass(eq=False, repr=False)
class Scene:
    """`sampled` and `run` are parts of those of `ClipFrames`, and `times_s` says when each frame of `run` starts.

    `overlays` are the possible ones that the crop has left in `sampled`.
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


# ----------------------------------------------------------------------------------------------------------------------

_MIN_SIDE_PX = 16
_SAMPLED_FPS = 2
_SCRAP_LOSS = 0.5
_ROUNDING_S = 0.001  # of the stored times of overlays


@dataclass(eq=False, repr=False)
class ClipFrames:
    """The whole frames of a clip in gray, as (N, H, W) arrays. Frames are numbered from the clip's start.

    Attributes:
        sampled: the frames at 2 fps, with about 512x288 pixels.
        run: consecutive frames at a quarter of that width and height. A very long clip has only its middle.
        timing: the numbers of the sampled frames, and when each frame of the clip starts.
        row: the clip's columns before it is scored.
        data: its MP4 file.
        lines: some rows and columns of the sampled frames at full resolution; see `ClipLuma.lines`.
        layout: the bars and logos of the whole source video; None for a stored clip.
        candidates: the possible cuts inside the clip; None if they are not known.
        job_findings: for a corrected clip, the bars and overlays that its job found.
        min_s: the shortest clip that is worth delivering.
        after_s: how long the source video continues after the clip.
        is_cut_already: whether the user has chosen its ends, by `cuts.detector: off`.
    """

    sampled: Luma
    run: Luma
    timing: Timing
    row: Mapping[str, Any]
    data: bytes | memoryview
    lines: tuple[Luma, Luma] | None = None
    layout: SourceLayout | None = None
    candidates: Sequence[Cut] | None = None
    job_findings: Mapping[str, Any] = field(default_factory=dict)
    min_s: float = 0.0
    after_s: float = math.inf
    is_cut_already: bool = False

    @property
    def count(self) -> int:
        """How many frames the clip has."""
        return len(self.timing.edges_s) - 1

    @property
    def has_whole_run(self) -> bool:
        """Whether `run` holds every frame of the clip."""
        return len(self.run) == self.count

    @cached_property
    def run_start(self) -> int:
        """The number of the first frame of `run`."""
        return (self.count - len(self.run)) // 2

    @property
    def run_edges_s(self) -> NDArray[np.float64]:
        """When each frame of `run` starts, and when its last one ends."""
        return self.timing.edges_s[self.run_start : self.run_start + len(self.run) + 1]

    @cached_property
    def picture(self) -> Rect:
        """The image inside the bars, in pixels of `sampled`. Raises CannotScore: `no_frames`, `too_small`."""
        if not len(self.sampled):
            raise CannotScore("no_frames", "no frame was decoded")
        if min(self.row["width"], self.row["height"]) < _MIN_SIDE_PX:
            raise CannotScore("too_small", f"below {_MIN_SIDE_PX} px a side")
        _, height, width = self.sampled.shape
        if stored := picture_box(self.row, height, width):
            return stored
        found = inside_bars(self.sampled, self.layout.picture if self.layout else None)
        of_job = picture_box(self.job_findings, height, width)
        if of_job is None:
            return found
        in_both = found.within(of_job)
        return in_both if in_both.area else of_job

    @property
    def picture_px(self) -> tuple[float, float]:
        """The width and height of `picture` in pixels of the video."""
        _, height, width = self.sampled.shape
        return self.picture.width / width * self.row["width"], self.picture.height / height * self.row["height"]

    @cached_property
    def time_flaws(self) -> TimeFlaws:
        """The replayed and flickering frames of `run`."""
        return time_flaws(self.inside_bars(self.run), self.row["rate_fps"])

    def inside_bars(self, images: Luma) -> Luma:
        """Return `picture` of (..., H, W) images of the whole frame at any size, rounded inward."""
        return part_of(images, self.picture, self.sampled.shape[1:])

    def in_clean_range(self, row: Mapping[str, Any]) -> ClipFrames:
        """Return the frames in the clean range of this row. They keep their numbers, and the clip's bars."""
        trim, numbers = clean_range(row), self.timing.numbers
        if trim is None:
            return self
        is_inside = (numbers >= trim.start) & (numbers < trim.end)
        if not is_inside.any():
            return self
        first, stop = max(0, trim.start - self.run_start), max(0, trim.end - self.run_start)
        timing = self.timing._replace(numbers=numbers[is_inside])
        part = replace(self, sampled=self.sampled[is_inside], run=self.run[first:stop], timing=timing, lines=None)
        part.run_start, part.picture = self.run_start + first, self.picture
        return part

    def scene(self, row: Mapping[str, Any]) -> Scene:
        """Return the frames in the clean rectangle and range of this row. Scorers share it, and what it derives."""
        box = clean_box(row, *self.sampled.shape[1:])
        if box is None or self._is_scrap(box, row):
            box = self.picture
        key = box, clean_range(row)
        if key not in self._scenes:
            inside = self.in_clean_range(row)
            in_run = Rect(*(edge * self.run.shape[1] // self.sampled.shape[1] for edge in box))
            times_s = inside.run_edges_s[:-1]
            overlays = _overlay_boxes(row, self.sampled.shape[1:], box)
            self._scenes[key] = Scene(box.of(inside.sampled), in_run.of(inside.run), times_s, row["rate_fps"], overlays)
        return self._scenes[key]

    def _is_scrap(self, box: Rect, row: Mapping[str, Any]) -> bool:
        """Return whether a clean rectangle is what titles leave over, which says little about the clip."""
        loss = 1 - box.area / self.picture.area
        sides_px = np.multiply(self.picture_px, (box.width / self.picture.width, box.height / self.picture.height))
        return loss > _SCRAP_LOSS and not is_ample(loss, sides_px.min(), row.get(CROP_SUBJECT) or 0)

    @cached_property
    def _scenes(self) -> dict[object, Scene]:
        return {}

    def decode(self, numbers: NDArray[np.int64]) -> Luma:
        """Decode the frames with these numbers at the size of `sampled`. Raises CannotDecode."""
        return decoded_luma(self.data, numbers).frames()[0]


def frames_of(clip: ClipInput) -> ClipFrames:
    """Return the frames of a clip for a scorer with `needs_luma`. Raises CannotScore: `no_frames`."""
    if isinstance(shared := clip.source.get("frames"), ClipFrames):
        return shared
    # The input comes from a later stage, or from a program that has built it itself.
    if clip.luma is None:
        raise CannotScore("no_frames", "no frame was decoded")
    sampled, run = clip.luma
    return ClipFrames(sampled, run, _at_constant_rate(len(sampled), len(run), clip.row), clip.row, clip.data)


def part_of(images: Luma, box: Rect, shape: Sequence[int]) -> Luma:
    """Return a box of (..., H, W) images, rounded inward. The box is in pixels of a frame of this height and width."""
    y, x = np.divide(images.shape[-2:], shape)
    left, top, right, bottom = np.multiply(box, (x, y, x, y)).round(6)
    return Rect(math.ceil(left), math.ceil(top), int(right), int(bottom)).of(images)


def clean_box(row: Mapping[str, Any], height: int, width: int) -> Rect | None:
    """Return a clip's clean rectangle in a frame of this size, or None if it has none."""
    # Inward, because an edge at a bar may lie inside a pixel of this size.
    return _box(row, "clean", height, width, inward=0.49) if row.get("crop_area") else None


def picture_box(row: Mapping[str, Any], height: int, width: int) -> Rect | None:
    """Return the stored image inside the bars in a frame of this size, or None if the clip has none."""
    return _box(row, "crop", height, width) if row.get("picture_area") else None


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


def _box(row: Mapping[str, Any], prefix: str, height: int, width: int, inward: float = 0) -> Rect:
    sides = zip(Rect._fields, (width, height) * 2, (inward, inward, -inward, -inward), strict=True)
    return Rect(*(round(row[f"{prefix}_{name}"] * side + shift) for name, side, shift in sides))


def _at_constant_rate(sampled: int, in_run: int, row: Mapping[str, Any]) -> Timing:
    count = row.get("frames") or max(in_run, sampled, 1)
    duration_s = row.get("duration_s") or max(sampled, 1) / _SAMPLED_FPS
    step = min(count / duration_s / _SAMPLED_FPS, (count - 1) / max(1, sampled - 1))
    return Timing((step * np.arange(sampled)).round().astype(np.int64), np.linspace(0, duration_s, count + 1))
