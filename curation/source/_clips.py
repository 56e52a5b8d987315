"""The second half of a source's way: planned clips are cut and scored, and come out in segments."""

import math
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from typing import Any

import cv2
import numpy as np

from curation.clips.check import failure_of
from curation.clips.clean_range import clean_range
from curation.clips.clip import ClipFailure, ClipSpan, EncodedClip, Stretch
from curation.clips.cut import cut_clips
from curation.clips.delivery import DISTINCT_FRAMES, MAX_LOSS, plan_delivery
from curation.clips.plan import StoredClip
from curation.clips.spans import Spans, disjoint
from curation.cuts.continuity import continuity
from curation.cuts.cut import Cut
from curation.cuts.ranges import Range
from curation.dataset.schema import CONTENT_ID
from curation.dataset.segment import Segment
from curation.dataset.steps import Steps
from curation.errors import CannotDecode
from curation.fetch.content_credentials import SOURCE_TYPE, combined_types
from curation.fetch.member import Entry
from curation.rules.matching import apply_gates
from curation.scorers.built_in import built_in_scorers
from curation.scorers.frames import ClipFrames
from curation.scorers.overlays.crop import aligned_columns
from curation.scorers.overlays.overlays import SourceLayout
from curation.scorers.overlays.scorer import Overlays
from curation.scoring.cropping import cropped_frames
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import Task, only
from curation.scoring.runner import in_this_process
from curation.scoring.scorer import SOURCE, Context, LumaFrames
from curation.source._rows import _clip_row, _Clock, _Made
from curation.source._settings import (
    KEY_SHORT_SIDE_PX,
    MOTION_FPS,
    SMALL_SHORT_SIDE_PX,
    THUMBNAIL_SHORT_SIDE_PX,
    SourceSettings,
)
from curation.source._shots import _Shots
from curation.source.position import note_position
from curation.video.clip_frames import sample_part
from curation.video.fields import cadence
from curation.video.frames import FilmFrames, jpeg
from curation.video.info import VideoInfo
from curation.video.luma import KEPT_UP_TO_S, ClipLuma, SourceLuma, collecting
from curation.video.repeats import frame_changes, frames_to_keep

_SMALL_CACHE_BYTES = 224 << 20  # the 2 fps frames of a quarter of an hour, also of wide video
_PREVIEW_OFF_S = 0.5  # how far from the middle of its clip a thumbnail may be
_CLIPS_AT_ONCE, _BYTES_AT_ONCE = 8, 64 << 20
"""Clips whose frames are asked for in one pass: up to 24 frames of 854x480 are 30 MB."""


@dataclass
class _Source:
    """A source at work. Its worker keeps it from one step to the next.

    Attributes:
        stored: the clips that the dataset has of it already, which are not made again.
        known: the columns of its row so far.
        passes: of shot detection; a second one follows if the first finds combing.
        source_type: what its C2PA manifest declares.
    """

    path: str
    uri: str
    entries: Sequence[Entry]
    steps: Steps
    stored: Sequence[StoredClip] = ()
    clock: _Clock = field(default_factory=_Clock)
    known: dict[str, Any] = field(default_factory=dict)
    note: tuple[str | None, str | None] = (None, None)
    ranges: Sequence[Range] = ()
    passes: list[_Shots] = field(default_factory=list)
    source_type: str | None = None


class _ClipMaker:
    """Holds the scorers that share a source's decode."""

    def __init__(self, settings: SourceSettings) -> None:
        self.settings, self._scorers = settings, SharedFrameScorers(settings)

    def frames_of(self, info: VideoInfo) -> FilmFrames:
        return FilmFrames(
            info,
            small_short_side_px=SMALL_SHORT_SIDE_PX,
            preview_short_side_px=None if self.settings.decodes_key_frames else THUMBNAIL_SHORT_SIDE_PX,
            cache_bytes=_SMALL_CACHE_BYTES if info.duration_s <= KEPT_UP_TO_S else _SMALL_CACHE_BYTES // 4,
        )

    def segments(
        self, source: _Source, shots: _Shots, part: Range, spans: Sequence[ClipSpan], index: int
    ) -> Generator[Segment, None, _Made]:
        """The clips that start in a range, in segments from this index on."""
        chosen, info, clock, source_id = self.settings, shots.info, source.clock, source.known["source_id"]
        with clock("scores_s"):
            needed = Range(part.first, max((clip.end_frame for clip in spans), default=0))
            (frames, overview), layout = shots.frames(needed), shots.layout
        shots.release(part.stop)
        made, held, candidates = _Made(), list[FinishedClip](), shots.found.candidates

        def closed() -> Segment:
            made.segments.append(index + len(made.segments))
            return Segment(source_id, made.segments[-1], held)

        is_cropped = chosen.encodes_crops and layout is not None and layout.has_bars
        cut_some = partial(cut_clips, info, mode=chosen.mode, is_encoded_again=is_cropped)
        clips = chain.from_iterable(map(cut_some, disjoint(spans)))
        for batch in _batches(clock, info, spans, clips, made.failures):
            if (here := info.at_frame(batch[0].span.start_frame)) is not frames.info:
                damaged, frames = frames.damaged, self.frames_of(here)
                frames.damaged = damaged
            with clock("scores_s"):
                finished = self._score(
                    source.uri, here, frames, source_id, shots.spans, batch, candidates, overview, layout
                )
            if len(source.ranges) == 1:
                note_position("clips", info, batch[-1].span.end_frame)
            for cut, clip in zip(batch, finished, strict=True):
                unfit = failure_of(cut, frames, chosen.min_s, chosen.max_s)
                if failure := damage_in(here, frames, cut.span) or unfit:
                    made.failures.append(failure)
                    continue
                clip.row[CONTENT_ID] = source.known[CONTENT_ID]
                clip.row[SOURCE_TYPE] = combined_types(source.source_type, clip.row.get(SOURCE_TYPE))
                made.add(clip.row)
                held.append(clip)
                if sum(each.nbytes for each in held) >= chosen.segment_bytes or len(held) >= chosen.segment_clips:
                    yield closed()
                    held = []
        if held:
            yield closed()
        # The path may be that of a temporary copy, which neither the user nor the next worker knows.
        made.failures = [replace(each, message=each.message.replace(source.path, source.uri)) for each in made.failures]
        return made

    def _score(
        self,
        uri: str,
        info: VideoInfo,
        frames: FilmFrames,
        source: str,
        spans: Spans,
        clips: Sequence[EncodedClip],
        candidates: Sequence[Cut] | None,
        overview: SourceLuma,
        layout: SourceLayout | None,
    ) -> list[FinishedClip]:
        """Rows, thumbnails and frames of a few consecutive clips, from one more pass if shot detection left any out."""
        chosen, exact = self.settings, self.settings.decodes_key_frames
        grids = [frames.grid(MOTION_FPS, clip.span.start_pts, clip.span.end_pts) for clip in clips]
        wanted = [_key_pts(info, clip) if exact else [] for clip in clips]
        motion_pts = np.unique(np.concatenate(grids)) if self._scorers.need_frames and grids else np.zeros(0, np.int64)
        short_side = KEY_SHORT_SIDE_PX if exact else THUMBNAIL_SHORT_SIDE_PX
        broken: CannotDecode | None = None
        pictures: dict[int, np.ndarray] = {}
        previews: list[bytes | None] = [None] * len(clips)
        lumas = [ClipLuma(info, _shown(info, clip), grid, overview) for clip, grid in zip(clips, grids, strict=True)]
        try:
            with collecting(frames, lumas if chosen.collects_luma else []):
                frames.prefetch(motion_pts, _flat(wanted), short_side, loop_filter=exact or chosen.collects_luma)
            previews = [frames.preview(clip.span.start_pts, clip.span.end_pts) for clip in clips]
            middles = zip(previews, (_middle_pts(info, clip) for clip in clips), strict=True)
            full_pts = _flat([*wanted, [middle for preview, middle in middles if preview is None]])
            frames.prefetch(np.zeros(0, np.int64), full_pts, short_side, loop_filter=exact)
            pictures = dict(frames.full(full_pts, short_side_px=short_side))
        except CannotDecode as error:
            broken = error
        finished = []
        for clip, grid, keys, preview, luma in zip(clips, grids, wanted, previews, lumas, strict=True):
            row = _clip_row(uri, info, source, chosen.mode, clip) | spans.row(clip.span)
            shown = [pictures[pts] for pts in keys if pts in pictures]
            if chosen.key_frames and not exact:
                shown = luma.key_frames()
            middle = pictures.get(_middle_pts(info, clip))
            thumbnail = preview or (b"" if middle is None else _thumbnail(middle))
            scored = FinishedClip(row, clip.data, thumbnail, shown if len(shown) >= len(keys) else [])
            inside = None if candidates is None else _in_clip(candidates, clip.span, luma)
            after_s = info.duration_s - row["start_s"] - row["duration_s"]
            self._scorers.add_frames(scored, luma, inside, layout=layout, after_s=after_s)
            self._scorers.score(scored, info, frames, grid, clip.span.start_pts, broken)
            _move_thumbnail_into_range(scored)
            _note_distinct_frames(scored, luma)
            finished.append(scored)
        return finished


class SharedFrameScorers:
    """The scorers and gates that run where a clip's frames are decoded, from its source or from its own file."""

    def __init__(self, settings: SourceSettings) -> None:
        self._settings = settings
        built_in = built_in_scorers(paper_motion=settings.paper_motion, ocr=settings.ocr)
        scorers = [each for each in built_in if settings.motion and each.stage == SOURCE]
        if not settings.overlays:
            scorers = [each for each in scorers if not isinstance(each, Overlays)]
        tasks = [Task(each, tuple(each.columns), {}) for each in scorers]
        tasks = tasks if settings.columns is None else only(tasks, settings.columns)
        runners = [in_this_process(task, Context(), {}) for task in tasks]
        self._before_crop = [runner for runner in runners if not runner.sees_crop]
        self._after_crop = [runner for runner in runners if runner.sees_crop]
        finds_crops = any(column.column == "crop_area" for task in tasks for column in task.columns)
        self._aligns_crops = settings.aligns_crops and finds_crops
        self.need_frames = settings.small_frames or any(task.frames or task.scorer.needs_luma for task in tasks)

    def add_frames(
        self,
        clip: FinishedClip,
        luma: ClipLuma,
        candidates: Sequence[Cut] | None,
        *,
        layout: SourceLayout | None = None,
        after_s: float = math.inf,
        job_findings: Mapping[str, Any] | None = None,
    ) -> None:
        """Give a clip its decoded luma frames, before it is scored. See `ClipFrames` for the arguments."""
        clip.luma = LumaFrames(*luma.frames())
        clip.rough = luma.key_frames() if self._settings.rough_key_frames else []
        shared = ClipFrames(
            *clip.luma,
            luma.timing(),
            dict(clip.row),
            clip.data,
            lines=luma.lines(),
            layout=layout,
            candidates=candidates,
            job_findings=job_findings or {},
            min_s=self._settings.min_s,
            after_s=after_s,
            is_cut_already=self._settings.detector == "off",
        )
        clip.source = {"frames": shared}
        if candidates is not None:  # without its repeated fields, a clip may have a candidate right at an end
            clip.source |= {"continuity": continuity(candidates, -1, shared.count + 1)}

    def score(
        self,
        clip: FinishedClip,
        info: VideoInfo,
        frames: FilmFrames,
        grid: np.ndarray,
        start_pts: int,
        broken: CannotDecode | None = None,
    ) -> None:
        """`grid`: the pts of its 2 fps frames. `broken`: why there are none, where that is known."""
        try:
            if broken is not None:
                raise broken
            if self.need_frames:
                used, small = frames.small(grid)
                exact = info.exact.pts[np.searchsorted(info.pts, [start_pts, *used])]
                clip.small = small, (exact[1:] - exact[0]) * float(info.exact.time_base)
            for runner in self._before_crop:
                runner.run([clip])
            self._crop(clip)
            for runner in self._after_crop:
                runner.run([clip])
        except CannotDecode as error:
            self.fail(clip, error.reason)
        clip.luma, clip.source = None, {}
        apply_gates(clip, self._settings.gates)
        clip.keep_frames(key_frames=True, small_frames=self._settings.small_frames)

    def fail(self, clip: FinishedClip, reason: str) -> None:
        for runner in (*self._before_crop, *self._after_crop):
            runner.fail(clip, reason)

    def _crop(self, clip: FinishedClip) -> None:
        limit = self._settings.crop_limit
        if self._aligns_crops and limit is not None and clip.luma is not None:
            clip.row |= aligned_columns(clip.row, clip.luma.frames, limit)
        delivery = plan_delivery(clip.row, limit)
        if delivery.is_cropped or delivery.trim:
            key_frames = self._settings.cropped_key_frames
            clip.cropped = cropped_frames(clip, delivery.box, key_frames=key_frames, trim=delivery.trim)


def damage_in(info: VideoInfo, frames: FilmFrames, span: ClipSpan) -> ClipFailure | None:
    """What becomes of a clip where the decoder had to make up a frame in part. Not all frames were decoded."""
    damaged = [number for number in frames.damaged if span.start_frame <= number < span.end_frame]
    if not damaged:
        return None
    at_s = float(info.times_s[min(damaged)])
    return ClipFailure(span, "damaged_frames", f"{info.path}: damaged at {at_s:.1f} s")


def _batches(
    clock: _Clock,
    info: VideoInfo,
    spans: Sequence[ClipSpan],
    clips: Iterator[EncodedClip | ClipFailure],
    failures: list[ClipFailure],
) -> Iterator[list[EncodedClip]]:
    """Clips as they are cut, a few of one format at a time; those that fail go to `failures`."""
    batch: list[EncodedClip] = []
    held = 0
    while True:
        try:
            with clock("clips_s"):
                each = next(clips, None)
        except CannotDecode as error:  # nothing more can be had from this film; what came before stands
            failures.append(ClipFailure(span=spans[-1], reason=error.reason, message=str(error)))
            each = None
        if each is None:
            break
        if isinstance(each, ClipFailure):
            failures.append(each)
            continue
        if batch and info.at_frame(each.span.start_frame) is not info.at_frame(batch[0].span.start_frame):
            yield batch
            batch, held = [], 0
        batch.append(each)
        held += len(each.data)
        if len(batch) == _CLIPS_AT_ONCE or held >= _BYTES_AT_ONCE:
            yield batch
            batch, held = [], 0
    if batch:
        yield batch


def _in_clip(candidates: Sequence[Cut], span: ClipSpan, luma: ClipLuma) -> list[Cut]:
    """The possible cuts inside a clip, with its own frame numbers as their start and end."""
    inside = [each for each in candidates if span.start_frame < each.end_frame and each.start_frame < span.end_frame]
    edges = (luma.numbers_of([each.start_frame, each.end_frame]).tolist() for each in inside)
    return [replace(each, start_frame=start, end_frame=end) for each, (start, end) in zip(inside, edges, strict=True)]


def _shown(info: VideoInfo, clip: EncodedClip) -> np.ndarray:
    """Numbers of the film's frames that the clip shows, in order."""
    span, found = clip.span, cadence(info) if clip.scan == "detelecined" else None
    numbers = np.arange(span.start_frame, span.end_frame)
    return numbers if found is None else numbers[found.new[numbers]]


def _middle_pts(info: VideoInfo, clip: EncodedClip) -> int:
    shown = _shown(info, clip)
    return int(info.pts[shown[(len(shown) - 1) // 2]])


def _key_pts(info: VideoInfo, clip: EncodedClip) -> list[int]:
    """First, middle and last frame."""
    shown = _shown(info, clip)
    return [int(info.pts[shown[0]]), _middle_pts(info, clip), int(info.pts[shown[-1]])]


def _flat(lists: Sequence[Sequence[int]]) -> list[int]:
    return sorted({each for part in lists for each in part})


def _note_distinct_frames(clip: FinishedClip, luma: ClipLuma) -> None:
    """Note which frames are no repeats while all are at hand, so that an export need not decode them to find out."""
    delivery = plan_delivery(clip.row, MAX_LOSS)
    if delivery.distinct is None:
        return
    (_, run), stored = luma.frames(), delivery.stored
    if len(run) != stored.frames:
        return
    span = delivery.span or Stretch(0, stored.frames)
    shown = (delivery.box.cut(frame, (stored.width, stored.height)) for frame in run[span.start :][: span.frames])
    kept = span.start + frames_to_keep(frame_changes(shown), delivery.distinct.frames)
    clip.row[DISTINCT_FRAMES] = f"{sum(1 << number for number in kept.tolist()):x}"


def _move_thumbnail_into_range(clip: FinishedClip) -> None:
    """Pages show the thumbnail for the delivered clip, so it must not be a frame that is trimmed off."""
    trim = clean_range(clip.row)
    if trim is None or trim.start_s + _PREVIEW_OFF_S <= clip.row["duration_s"] / 2 <= trim.end_s - _PREVIEW_OFF_S:
        return
    middle = (trim.start + trim.end) // 2
    with suppress(CannotDecode):
        frames, _ = sample_part(
            clip.data, None, THUMBNAIL_SHORT_SIDE_PX, lambda image, _: image, span=slice(middle, middle + 1)
        )
        clip.thumbnail = jpeg(frames[0])


def _thumbnail(picture: np.ndarray) -> bytes:
    """JPEG of an RGB picture at the thumbnail's size."""
    height, width = picture.shape[:2]
    scale = THUMBNAIL_SHORT_SIDE_PX / min(height, width)
    if scale < 1:
        size = (round(width * scale), round(height * scale))
        picture = cv2.resize(picture, size, interpolation=cv2.INTER_AREA)
    return jpeg(picture)
