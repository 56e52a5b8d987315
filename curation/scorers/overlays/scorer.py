"""The image inside the bars, the rectangle and the frames without overlays, and what kind of clip it is."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import numpy as np
import pyarrow as pa

from curation.clips.clean_range import CleanRange, range_columns
from curation.clips.correction import MANUAL_CROP
from curation.clips.delivery import CROP_SUBJECT
from curation.errors import CannotDecode, CannotScore
from curation.scorers.base import BuiltIn
from curation.scoring.column import Column, Words, field
from curation.scoring.scorer import SOURCE, ClipInput, Context
from curation.weights.registry import with_hashes

if TYPE_CHECKING:
    from curation.scorers.frames import ClipFrames, Scene
    from curation.scorers.overlays._repair import Overlay, Timeline
    from curation.scorers.overlays.overlays import Findings


def _edges(prefix: str, of: str) -> tuple[pa.Field, ...]:
    return tuple(
        field(f"{prefix}_{edge}", pa.float32(), f"{edge} edge of {of}", f"fraction of the {side}")
        for edge, side in (("left", "width"), ("top", "height"), ("right", "width"), ("bottom", "height"))
    )


_RANGE = (
    field("clean_start_frame", pa.int32(), "first frame that `crop: auto` delivers; null if it trims nothing"),
    field("clean_end_frame", pa.int32(), "the frame after the last one that it delivers"),
    field("clean_start_s", pa.float64(), "time of clean_start_frame in the clip", "s"),
    field("clean_end_s", pa.float64(), "time of clean_end_frame in the clip", "s"),
    field("clean_reason", pa.string(), "what is trimmed off, such as `an overlay` or `black frames`"),
    field("clean_continuity", pa.float32(), "continuity between these frames", "0 to 1"),
    field("clean_black", pa.float32(), "black frames between these frames", "fraction of the frames"),
)
_SUBJECT = field(CROP_SUBJECT, pa.float32(), "how much of the subject the clean rectangle keeps", "fraction")
_OVERLAY = pa.struct(
    [(name, pa.float64()) for name in ("left", "top", "right", "bottom", "start_s", "end_s", "probability")]
)
_BOXES = field(
    "overlay_boxes",
    pa.list_(_OVERLAY),
    "each probable overlay: its box in fractions of the frame, and a time in the clip in which it may show",
)
WITHOUT_OCR = "+no-ocr"
"""Ends the name of the model in a job with `scores.text: off`."""
_SHORTEST_S = 1.0  # whatever `clips.min_s` is: the scores need two frames at 2 fps


class Bars(BuiltIn):
    stage = SOURCE
    needs_luma = True
    version = 3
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
        from curation.scorers.frames import box_columns, frames_of

        return [
            box_columns(each.picture, each.sampled.shape[1:], "picture_area", "crop") for each in map(frames_of, clips)
        ]


class Overlays(BuiltIn):
    stage = SOURCE
    needs_luma = True
    needs = ("picture_area",)
    version = 13
    columns = (
        Column(
            "crop_area",
            unit="fraction of the frame",
            doc="area that `crop: auto` keeps: without bars and overlays, with the faces",
            better="high",
            beside=(
                *_edges("clean", "the clean rectangle"),
                *_edges("face", "the box around the main faces"),
                *_RANGE,
                _SUBJECT,
            ),
            words=Words("area after cropping", low="little left after cropping"),
        ),
        Column(
            "overlay_area",
            "number",
            "fraction of the image",
            "area under a logo, watermark or subtitle",
            "low",
            beside=(_BOXES,),
            words=Words("area of logos and subtitles", high="logo or subtitles before cropping"),
        ),
        Column(
            "overlay_left",
            "number",
            "probability",
            "a logo or subtitles remain after the crop",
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
            "a title card, a slide or a logo on black",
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
            "a still image, also if moved, zoomed or flashed; the same as slideshow",
            "low",
            words=Words("still image", high="still image"),
        ),
    )

    def __init__(self, *, ocr: bool = True) -> None:
        self._ocr = ocr

    def model(self, column: Column) -> str:
        from curation.scorers.overlays import _face_network, _network

        model = with_hashes(super().model(column), _network.WEIGHTS, _face_network.WEIGHTS)
        return model if self._ocr else model + WITHOUT_OCR

    def setup(self, context: Context) -> None:
        from curation.scorers.overlays._network import Network
        from curation.scorers.overlays.overlays import OverlaySearch

        self._search = OverlaySearch(Network(), ocr=self._ocr)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> Any:
        from curation.scorers.frames import box_columns, frames_of
        from curation.scorers.overlays.bars import Rect, exact_edges

        seen = frames_of(clip)
        picture, (count, height, width) = seen.picture, seen.sampled.shape
        if count < 2:
            return CannotScore("too_short", "an overlay shows between two frames")
        timeline = _timeline(seen)
        found = self._findings(seen, timeline)
        covered = np.zeros((height, width), bool)
        for box in found.overlays:
            box.of(covered)[:] = True
        left, top, right, bottom = picture  # a bar may end inside the next pixel
        safe = Rect(left + (left > 0), top + (top > 0), right - (right < width), bottom - (bottom < height))
        rectangle = found.rectangle.within(safe) if found.rectangle.area else found.rectangle
        columns: dict[str, Any] = box_columns(rectangle, (height, width), "crop_area", "clean") | found.kinds
        if rectangle.area and seen.lines:  # CLIP notices a needless margin of even 2 px
            for name, at in exact_edges(picture, (width, height), *seen.lines).items():
                if getattr(found.rectangle, name) == getattr(picture, name):
                    columns[f"clean_{name}"] = at
        if found.faces:
            edges = zip(Rect._fields, found.faces, (width, height) * 2, strict=True)
            columns |= {f"face_{name}": at / side for name, at, side in edges}
        columns[CROP_SUBJECT] = found.subject
        columns["overlay_boxes"] = _stored_boxes(found.possible, timeline, (width, height))
        columns |= _range_columns(seen, timeline, found, found.frames)
        if seen.has_whole_run and not seen.is_cut_already:
            settled = _settled(found.frames, seen.scene({**clip.row, **columns}), timeline)
            columns |= _range_columns(seen, timeline, found, settled)
        try:
            columns["animated_still"] = seen.scene({**clip.row, **columns}).stillness
        except CannotScore as too_short:
            columns["animated_still"] = too_short
        return columns | {"overlay_area": picture.of(covered).mean(), "overlay_left": found.left}

    def _findings(self, seen: ClipFrames, timeline: Timeline) -> Findings:
        from curation.scorers.overlays._close_up import CloseUp
        from curation.scorers.overlays._earlier import earlier_overlays
        from curation.scorers.overlays._searched import AllFrames

        _, height, width = seen.sampled.shape
        known = earlier_overlays(seen.job_findings, (width, height), timeline)
        close_up = CloseUp(seen)
        if seen.has_whole_run and close_up.shows_more:
            with suppress(CannotDecode):  # the luma frames still say much
                return close_up.findings(self._search, timeline, known)
        all_frames = AllFrames(seen.run, seen.decode) if seen.has_whole_run else None
        return self._search.search(
            seen.sampled, seen.picture, seen.layout, timeline, all_frames, known, seen.picture_px
        )


def _timeline(seen: ClipFrames) -> Timeline:
    from curation.scorers.overlays._fades import dark_ranges
    from curation.scorers.overlays._repair import POSSIBLE_CUT, Timeline

    timeline = Timeline(*seen.timing)
    if seen.row.get(MANUAL_CROP[0]) is not None:  # a manual crop replaces the automatic repair
        return timeline
    cuts = (each for each in seen.candidates or () if each.confidence > POSSIBLE_CUT)
    timeline = timeline.with_flaws((range(each.start_frame, each.end_frame) for each in cuts), "a possible cut")
    if seen.has_whole_run:
        timeline = timeline.with_flaws(dark_ranges(seen.run), "black frames")
        timeline = timeline._replace(flawed=(*timeline.flawed, *seen.time_flaws.flawed))
    return timeline._replace(min_s=max(_SHORTEST_S, seen.min_s), after_s=seen.after_s)


def _settled(frames: range, scene: Scene, timeline: Timeline) -> range:
    """Return the frames of a scene without its unsettled ends, or all of them if too few would remain."""
    from curation.scorers.flaws.ends import settled_range

    inside = settled_range(scene.run, scene.rate_fps)
    settled = frames[inside.start : inside.stop]
    return settled if timeline.duration_s(settled) >= timeline.min_s else frames


def _range_columns(seen: ClipFrames, timeline: Timeline, found: Findings, frames: range) -> dict[str, Any]:
    from curation.cuts.continuity import continuity
    from curation.scorers.flaws.measures import is_black
    from curation.scorers.overlays._repair import trim_reason

    columns: dict[str, Any] = {each.name: None for each in _RANGE}
    if frames == timeline.whole:
        return columns
    start_s, end_s = timeline.edges_s[[frames.start, frames.stop]].round(6).tolist()
    columns |= range_columns(CleanRange(frames.start, frames.stop, start_s, end_s))
    if found.frames == timeline.whole:
        columns["clean_reason"] = "a possible transition"
    else:
        columns["clean_reason"] = trim_reason(found.frames, found.flawed, found.possible)
    if seen.candidates is not None:
        columns["clean_continuity"] = continuity(seen.candidates, frames.start, frames.stop)
    if seen.has_whole_run:
        columns["clean_black"] = float(is_black(seen.run[frames.start : frames.stop]).mean())
    return columns


def _stored_boxes(overlays: Sequence[Overlay], timeline: Timeline, size: tuple[int, int]) -> list[dict[str, float]]:
    from curation.scorers.overlays._repair import POSSIBLE

    stored = []
    for box, probability, during in overlays:
        for frames in during if probability >= POSSIBLE else ():
            values = (*np.divide(box, size * 2), *timeline.edges_s[[frames.start, frames.stop]], probability)
            stored.append({name: round(float(value), 4) for name, value in zip(_OVERLAY.names, values, strict=True)})
    return stored
