"""Blur, exposure, shake, repeated frames, stills and graphics, measured inside the clean rectangle and range."""

import math
from collections.abc import Sequence
from typing import Any

from curation.errors import CannotScore
from curation.scorers.base import BuiltIn
from curation.scoring.column import Column, Words
from curation.scoring.scorer import SOURCE, ClipInput

_MODELS = {"sharpness": "sharpness@2", "split_screen": "exact_seam", "shake": "camera_path"}
_MODELS |= dict.fromkeys(("repeated_frames", "stutter", "true_fps"), "regular_repeats")


class Quality(BuiltIn):
    stage = SOURCE
    needs_luma = True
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
            doc="0 for an all-black or all-white image, up to 1",
            better="high",
            words=Words("exposure", low="too dark or too bright"),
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
            words=Words("true frame rate", low="low frame rate", about="frames per second, not counting repeated ones"),
        ),
    )

    @property
    def name(self) -> str:
        return "image_quality"

    def model(self, column: Column) -> str:
        return _MODELS.get(column.name, self.name)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> Any:
        from curation.scorers.frames import frames_of
        from curation.scorers.overlays.bars import split_screen
        from curation.scorers.quality import _measures as quality
        from curation.video import repeats
        from curation.video.luma import MAX_RUN_FRAMES

        seen = frames_of(clip)
        scene = seen.scene(clip.row)
        frames = scene.sampled
        measures = (quality.exposure, quality.graphics, split_screen)
        values = {measure.__name__: round(measure(frames), 4) for measure in measures}
        own_scale = math.sqrt(clip.row["width"] * clip.row["height"] / seen.sampled[0].size)
        values["sharpness"] = round(quality.sharpness(frames, own_scale), 4)
        if min(len(frames), len(scene.run)) < 2:
            missing = CannotScore("too_short", "motion shows between two frames")
            return {column.name: values.get(column.name, missing) for column in self.columns}
        rate_fps, changes, repeated = scene.rate_fps, scene.changes, scene.repeated
        fraction = float(repeated.mean())
        is_whole_clip = len(seen.run) < MAX_RUN_FRAMES
        fps = repeats.true_fps(changes, rate_fps) if fraction and is_whole_clip else rate_fps
        values |= {"slideshow": scene.stillness, "shake": round(scene.camera_path.shake(), 3)}
        stutter = repeats.stutter(changes if fps == rate_fps else changes[~repeated])
        return values | {"repeated_frames": fraction, "stutter": round(stutter, 4), "true_fps": fps}
