"""The image inside the bars, and inside that the largest rectangle without logos and subtitles."""

from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from curation.errors import CannotScore
from curation.scorers.base import BuiltIn
from curation.scoring.column import Column, field
from curation.scoring.scorer import SOURCE, ClipInput, Context


def _edges(prefix: str, of: str) -> tuple[pa.Field, ...]:
    return tuple(
        field(f"{prefix}_{edge}", pa.float32(), f"{edge} edge of {of}", f"fraction of the {side}")
        for edge, side in (("left", "width"), ("top", "height"), ("right", "width"), ("bottom", "height"))
    )


class Bars(BuiltIn):
    stage = SOURCE
    needs_luma = True
    columns = (
        Column(
            "picture_area",
            unit="fraction of the frame",
            doc="image inside the letterbox bars; 1 without bars",
            better="high",
            beside=_edges("crop", "the image inside its bars"),
        ),
    )

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        from curation.scorers.evidence import evidence_of

        return [each.columns(each.picture, "picture_area", "crop") for each in map(evidence_of, clips)]


class Overlays(BuiltIn):
    stage = SOURCE
    needs_luma = True
    needs = ("picture_area",)
    only_with_role = "text"
    columns = (
        Column(
            "crop_area",
            unit="fraction of the frame",
            doc="largest rectangle without bars, logos and subtitles; `crop: auto` delivers it",
            better="high",
            beside=_edges("clean", "the largest clean rectangle"),
        ),
        Column("overlay_area", "number", "fraction of the image", "area under a logo, watermark or subtitle", "low"),
    )

    def setup(self, context: Context) -> None:
        from curation.scorers.text.fast_text import FastTextArea
        from curation.scorers.text.text_area import CANVAS_PX

        # The frames have their size already. Watermarks and emblems are large without being readable.
        self._text = FastTextArea(canvas_px=2 * CANVAS_PX, large=0.25)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> Any:
        from curation.scorers.evidence import evidence_of
        from curation.scorers.overlays.bars import Box
        from curation.scorers.overlays.overlays import find_overlays, largest_rectangle

        seen = evidence_of(clip)
        count, height, width = seen.frames.shape
        if count < 2:
            return CannotScore("too_short", "an overlay shows between two frames")
        overlays = find_overlays(seen.frames, seen.picture, seen.source, self._text.boxes)
        covered = np.zeros((height, width), bool)
        for box in overlays:
            box.of(covered)[:] = True
        left, top, right, bottom = seen.picture  # a bar may end inside the next pixel
        safe = Box(left + (left > 0), top + (top > 0), right - (right < width), bottom - (bottom < height))
        columns = seen.columns(largest_rectangle(safe, overlays), "crop_area", "clean")
        return columns | {"overlay_area": seen.picture.of(covered).mean()}
