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
from curation.scorers.base import Inspection
from curation.scoring.column import Column, Words, field
from curation.scoring.scorer import ClipInput, Context
from curation.weights.registry import with_hashes
from curation.weights.retired import OF_CLIP

if TYPE_CHECKING:
    from curation.scorers.frames import Scene
    from curation.scorers.overlays._repair import Overlay, Timeline
    from curation.scorers.overlays.bars import Rect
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


class Bars(Inspection):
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

    def model(self, column: Column) -> str:
        return super().model(column) + OF_CLIP

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        from curation.scorers.frames import box_columns, picture_of

        return [box_columns(picture_of(clip), clip.decoded.sampled.shape[1:], "picture_area", "crop") for clip in clips]


class Overlays(Inspection):
    needs = ("picture_area",)
    version = 14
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
            words=Words("area of logos and subtitles", high="large overlay before cropping"),
        ),
        Column(
            "overlay_left",
            "number",
            "probability",
            "a logo or subtitles remain after the crop",
            "low",
            words=Words(
                "logo or subtitles",
                high="overlay remains",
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

    def __init__(self, *, ocr: bool = True, header_crop_limit: float | None = None) -> None:
        """`header_crop_limit`: the job's `crop_limit`, if a crop is to begin where a header crop can."""
        self._ocr, self._header_crop_limit = ocr, header_crop_limit

    def model(self, column: Column) -> str:
        from curation.scorers.overlays import _face_network, _network

        model = with_hashes(super().model(column), _network.WEIGHTS, _face_network.WEIGHTS) + OF_CLIP
        return model if self._ocr else model + WITHOUT_OCR

    def setup(self, context: Context) -> None:
        from curation.scorers.overlays.overlays import OverlaySearch

        self._search = OverlaySearch(context.device, ocr=self._ocr)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> Any:
        from curation.scorers.frames import picture_of, scene_of
        from curation.scorers.overlays.crop import aligned_columns

        frames, picture = clip.decoded, picture_of(clip)
        count, height, width = frames.sampled.shape
        if count < 2:
            return CannotScore("too_short", "an overlay shows between two frames")
        timeline = _timeline(clip)
        found = self._findings(clip, timeline)
        covered = np.zeros((height, width), bool)
        for box in found.overlays:
            box.of(covered)[:] = True
        columns = _rectangle_columns(clip, found) | found.kinds | _range_columns(clip, timeline, found, found.frames)
        columns |= {"overlay_area": picture.of(covered).mean(), "overlay_left": found.left}
        columns["overlay_boxes"] = _stored_boxes(found.possible, timeline, (width, height))
        if frames.has_whole_run and not clip.source.is_cut_already:
            settled = _settled(found.frames, scene_of(clip, {**clip.row, **columns}), timeline)
            columns |= _range_columns(clip, timeline, found, settled)
        if self._header_crop_limit is not None:
            row = {**clip.row, **columns}
            row["true_fps"] = scene_of(clip, row).true_fps  # a clip with repeats is encoded anyway
            columns |= aligned_columns(row, frames.sampled, self._header_crop_limit)
        try:
            columns["animated_still"] = scene_of(clip, {**clip.row, **columns}).stillness
        except CannotScore as too_short:
            columns["animated_still"] = too_short
        return columns

    def _findings(self, clip: ClipInput, timeline: Timeline) -> Findings:
        from curation.scorers.frames import picture_of, picture_px
        from curation.scorers.overlays._close_up import CloseUp
        from curation.scorers.overlays._earlier import earlier_overlays
        from curation.scorers.overlays._searched import AllFrames
        from curation.scorers.overlays.bars import Rect

        frames, source, close_up = clip.decoded, clip.source, CloseUp(clip)
        _, height, width = frames.sampled.shape
        known = earlier_overlays(source.job_findings, (width, height), timeline)
        if frames.has_whole_run and close_up.shows_more:
            with suppress(CannotDecode):  # the luma frames still say much
                return close_up.findings(self._search, timeline, known)
        all_frames = AllFrames(frames.run, frames.gray) if frames.has_whole_run else None
        button = Rect(*source.button) if source.button else None
        return self._search.search(
            frames.sampled, picture_of(clip), source.shared, timeline, all_frames, known, picture_px(clip), button
        )


def _rectangle_columns(clip: ClipInput, found: Findings) -> dict[str, Any]:
    from curation.scorers.frames import box_columns, picture_of
    from curation.scorers.overlays.bars import Rect

    picture, (_, height, width) = picture_of(clip), clip.decoded.sampled.shape
    left, top, right, bottom = picture  # a bar may end inside the next pixel
    safe = Rect(left + (left > 0), top + (top > 0), right - (right < width), bottom - (bottom < height))
    rectangle = found.rectangle.within(safe) if found.rectangle.area else found.rectangle
    columns: dict[str, Any] = box_columns(rectangle, (height, width), "crop_area", "clean")
    if rectangle.area:  # CLIP notices a needless margin of even 2 px
        for name, at in _exact_edges(clip, picture).items():
            if getattr(found.rectangle, name) == getattr(picture, name):
                columns[f"clean_{name}"] = at
    if found.faces:
        edges = zip(Rect._fields, found.faces, (width, height) * 2, strict=True)
        columns |= {f"face_{name}": at / side for name, at, side in edges}
    return columns | {CROP_SUBJECT: found.subject}


def _exact_edges(clip: ClipInput, picture: Rect) -> dict[str, float]:
    """Return the sharp edges of a clip's image. At a bar of its video, that decides, so that all its shots agree."""
    from curation.scorers.overlays.bars import exact_edges

    frames, source = clip.decoded, clip.source
    _, height, width = frames.sampled.shape
    own, edges = exact_edges(picture, (width, height), frames.rows, frames.columns), {}
    for side, name in enumerate(picture._fields):
        known = source.exact_edges if source.picture and source.picture[side] == picture[side] else own
        if name in known:
            edges[name] = known[name]
    return edges


def _timeline(clip: ClipInput) -> Timeline:
    from curation.scorers.frames import time_flaws_of
    from curation.scorers.overlays._fades import dark_ranges
    from curation.scorers.overlays._repair import POSSIBLE_CUT, Timeline

    frames, source = clip.decoded, clip.source
    timeline = Timeline(frames.numbers, frames.edges_s)
    if clip.row.get(MANUAL_CROP[0]) is not None:  # a manual crop replaces the automatic repair
        return timeline
    cuts = (range(start, end) for start, end, confidence in source.candidates or () if confidence > POSSIBLE_CUT)
    timeline = timeline.with_flaws(cuts, "a possible cut")
    if frames.has_whole_run:
        timeline = timeline.with_flaws(dark_ranges(frames.run), "black frames")
        timeline = timeline._replace(flawed=(*timeline.flawed, *time_flaws_of(clip).flawed))
    return timeline._replace(min_s=max(_SHORTEST_S, source.min_s), after_s=source.after_s)


def _settled(frames: range, scene: Scene, timeline: Timeline) -> range:
    """Return the frames of a scene without its unsettled ends, or all of them if too few would remain."""
    from curation.scorers.flaws.ends import settled_range

    inside = settled_range(scene.run, scene.rate_fps)
    settled = frames[inside.start : inside.stop]
    return settled if timeline.duration_s(settled) >= timeline.min_s else frames


def _range_columns(clip: ClipInput, timeline: Timeline, found: Findings, frames: range) -> dict[str, Any]:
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
    if clip.source.candidates is not None:
        columns["clean_continuity"] = continuity(clip.source.candidates, frames.start, frames.stop)
    if clip.decoded.has_whole_run:
        columns["clean_black"] = float(is_black(clip.decoded.run[frames.start : frames.stop]).mean())
    return columns


def _stored_boxes(overlays: Sequence[Overlay], timeline: Timeline, size: tuple[int, int]) -> list[dict[str, float]]:
    from curation.scorers.overlays._repair import POSSIBLE

    stored = []
    for box, probability, during in overlays:
        for frames in during if probability >= POSSIBLE else ():
            values = (*np.divide(box, size * 2), *timeline.edges_s[[frames.start, frames.stop]], probability)
            stored.append({name: round(float(value), 4) for name, value in zip(_OVERLAY.names, values, strict=True)})
    return stored
