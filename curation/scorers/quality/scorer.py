"""Blur, exposure, shake, repeated frames, stills and graphics, measured inside the clean rectangle and range."""

import math
from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from curation.clips.clip import Stretch
from curation.clips.delivery import DISTINCT_FRAMES, MAX_LOSS, plan_delivery
from curation.errors import CannotScore
from curation.scorers.base import Inspection
from curation.scoring.column import Column, Words, field
from curation.scoring.scorer import ClipInput
from curation.weights.retired import OF_CLIP

_MODELS = {"sharpness": "sharpness@2", "exposure": "exposure@2", "split_screen": "exact_seam", "shake": "camera_path"}
_MODELS |= dict.fromkeys(("repeated_frames", "stutter", "true_fps"), "regular_repeats")
_DISTINCT = field(
    DISTINCT_FRAMES, pa.string(), "where frames repeat, a hex number: bit n is set if frame n is delivered"
)


class Quality(Inspection):
    needs = ("picture_area", "crop_area")
    columns = (
        Column(
            "sharpness",
            doc="steepness of the strongest edges at up to 288p; blurred below 0.22",
            better="high",
            words=Words("sharpness", low="blurry", about="how crisp the edges are; below 0.22 looks blurred"),
        ),
        Column(
            "exposure",
            doc="0 for an all-black or all-white image, up to 1; detail raises that of a dark one",
            better="high",
            words=Words("exposure", low="poorly exposed"),
        ),
        Column(
            "graphics",
            "number",
            "fraction of the image",
            "perfectly flat area, as in title cards and slides",
            "low",
            words=Words("flat graphics", high="flat graphics"),
        ),
        Column(
            "split_screen",
            "number",
            "fraction of the side",
            "longest fixed straight line across the image",
            "low",
            words=Words("split screen", high="split screen"),
        ),
        Column(
            "slideshow",
            "number",
            "fraction of the time",
            "a still image, also if panned, zoomed or relit; or only noise",
            "low",
            words=Words("slideshow", high="slideshow", about="how much of the time only a still image or noise shows"),
        ),
        Column(
            "shake",
            "number",
            "% of the frame",
            "median distance of the camera from its smoothed path",
            "low",
            words=Words("camera shake", high="shaky camera", about="how far the camera jitters, in % of the frame"),
        ),
        Column(
            "repeated_frames",
            "number",
            "fraction of the frames",
            "regularly repeated frames, as when 25 fps are stored as 30",
            "low",
            words=Words("repeated frames", high="repeated frames"),
        ),
        Column(
            "stutter",
            "number",
            "fraction of the frames",
            "irregular repeated frames, which cannot be removed",
            "low",
            words=Words("stutter", high="stutters"),
        ),
        Column(
            "true_fps",
            "number",
            "1/s",
            "frame rate without regular repeats; animation keeps its rate",
            "high",
            beside=(_DISTINCT,),
            words=Words("true frame rate", low="low frame rate", about="frames per second, not counting repeated ones"),
        ),
    )

    @property
    def name(self) -> str:
        return "image_quality"

    def model(self, column: Column) -> str:
        return _MODELS.get(column.name, self.name) + OF_CLIP

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> Any:
        from curation.scorers.frames import scene_of
        from curation.scorers.overlays.bars import split_screen
        from curation.scorers.quality import _measures as quality
        from curation.video import repeats

        scene = scene_of(clip, clip.row)
        frames = scene.sampled
        measures = (quality.exposure, quality.graphics, split_screen)
        values = {measure.__name__: round(measure(frames), 4) for measure in measures}
        own_scale = math.sqrt(clip.row["width"] * clip.row["height"] / clip.decoded.sampled[0].size)
        values["sharpness"] = round(quality.sharpness(frames, own_scale), 4)
        if min(len(frames), len(scene.run)) < 2:
            missing = CannotScore("too_short", "motion shows between two frames")
            return {column.name: values.get(column.name, missing) for column in self.columns}
        fps = scene.true_fps if clip.decoded.has_whole_run else scene.rate_fps
        stutter = repeats.stutter(scene.changes if fps == scene.rate_fps else scene.changes[~scene.repeated])
        values |= {"slideshow": scene.stillness, "shake": round(scene.camera_path.shake(), 3), "true_fps": fps}
        values |= {"repeated_frames": float(scene.repeated.mean()), "stutter": round(stutter, 4)}
        return values | {DISTINCT_FRAMES: _distinct_frames(clip, fps)}


def _distinct_frames(clip: ClipInput, true_fps: float) -> str | None:
    """Note which frames are no repeats while all are at hand, so that an export need not decode them to find out."""
    from curation.video.repeats import frame_changes, frames_to_keep

    delivery = plan_delivery({**clip.row, "true_fps": float(np.float32(true_fps))}, MAX_LOSS)
    run, stored = clip.decoded.run, delivery.stored
    if delivery.distinct is None or len(run) != stored.frames:
        return None
    span = delivery.span or Stretch(0, stored.frames)
    shown = (delivery.box.cut(frame, (stored.width, stored.height)) for frame in run[span.start :][: span.frames])
    kept = span.start + frames_to_keep(frame_changes(shown), delivery.distinct.frames)
    return f"{sum(1 << number for number in kept.tolist()):x}"
