"""The image inside the bars, inside that the rectangle without overlays, and what kind of clip it is."""

from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from curation.errors import CannotScore
from curation.scorers.base import BuiltIn
from curation.scoring.column import Column, Words, field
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
            words=Words("area inside the bars", low="wide black bars"),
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
    version = 3
    columns = (
        Column(
            "crop_area",
            unit="fraction of the frame",
            doc="rectangle without bars and overlays that keeps the faces; `crop: auto` delivers it",
            better="high",
            beside=(*_edges("clean", "the clean rectangle"), *_edges("face", "the box around the main faces")),
            words=Words("area after cropping", low="little left after cropping"),
        ),
        Column(
            "overlay_area",
            "number",
            "fraction of the image",
            "area under a logo, watermark or subtitle",
            "low",
            words=Words("area of logos and subtitles", high="logo or subtitles"),
        ),
        Column(
            "overlay_left",
            "number",
            "probability",
            "an overlay is left inside the clean rectangle",
            "low",
            words=Words(
                "logo or subtitles",
                high="logo or subtitles",
                about="how likely a logo or subtitles remain after the crop, 0 to 1",
            ),
        ),
        Column(
            "title_card",
            "number",
            "probability",
            "a title card or slide",
            "low",
            words=Words("title card", high="title card"),
        ),
        Column(
            "screen_recording",
            "number",
            "probability",
            "a recording of a computer's or phone's screen",
            "low",
            words=Words("screen recording", high="screen recording"),
        ),
        Column(
            "inset",
            "number",
            "probability",
            "picture in picture, or a split screen",
            "low",
            words=Words("picture in picture", high="picture in picture"),
        ),
        Column(
            "animated_still",
            "number",
            "probability",
            "a still image, also if moved, zoomed or flashed",
            "low",
            words=Words("still image", high="still image"),
        ),
    )

    def setup(self, context: Context) -> None:
        from curation.scorers.overlays._network import Network
        from curation.scorers.overlays.overlays import OverlaySearch

        self._search = OverlaySearch(Network())

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> Any:
        from curation.scorers.evidence import evidence_of
        from curation.scorers.overlays.bars import Box

        seen = evidence_of(clip)
        count, height, width = seen.frames.shape
        if count < 2:
            return CannotScore("too_short", "an overlay shows between two frames")
        found = self._search.search(seen.frames, seen.picture, seen.source)
        covered = np.zeros((height, width), bool)
        for box in found.overlays:
            box.of(covered)[:] = True
        left, top, right, bottom = seen.picture  # a bar may end inside the next pixel
        safe = Box(left + (left > 0), top + (top > 0), right - (right < width), bottom - (bottom < height))
        rectangle = found.rectangle.within(safe) if found.rectangle.area else found.rectangle
        columns = seen.columns(rectangle, "crop_area", "clean") | found.kinds
        if found.faces:
            edges = zip(Box._fields, found.faces, (width, height) * 2, strict=True)
            columns |= {f"face_{name}": at / side for name, at, side in edges}
        return columns | {"overlay_area": seen.picture.of(covered).mean(), "overlay_left": found.left}
