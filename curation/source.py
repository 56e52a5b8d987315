"""One source, from its file to finished clips: identity, probe, cuts, plan, clips, motion, camera label, thumbnails.

This is the work that shares a decode, as one plain object. It never holds a film: clips come out in segments bounded in
bytes and in number, and frames are asked for a few clips at a time. Whatever is wrong with a source ends in its row of
`sources/`; nothing but a mistake in this program raises.
"""

import traceback
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import cv2
import numpy as np
from av.video.frame import VideoFrame

from curation._source_rows import _about_fields, _clip_row, _Clock, _identify, _properties
from curation.clips import Clip, ClipFailure, ClipSpan, Mode, cut_clips
from curation.clips.delivery import plan_delivery
from curation.clips.spans import Spans, disjoint, id_with_spans
from curation.clips.validate import failure_of
from curation.cuts import detector
from curation.cuts.continuity import continuity
from curation.cuts.cut import Cut, CutDetector
from curation.cuts.margins import with_margins
from curation.cuts.paper.detector import cuts_per_pass
from curation.dataset.entries import Entry
from curation.dataset.segment import FinishedClip, Segment
from curation.decisions.gates import apply_gates
from curation.decisions.rules import Rule
from curation.errors import CannotDecode
from curation.moved import former
from curation.scorers.built_in import SCORERS
from curation.scorers.overlays.overlays import SourceLayout, source_layout
from curation.scorers.speech.source import SourceSpeech
from curation.scoring.cropping import cropped_frames
from curation.scoring.plan import Task, only
from curation.scoring.runner import in_this_process
from curation.scoring.scorer import KEY_FRAMES, SMALL_FRAMES, SOURCE, Context, LumaFrames
from curation.video.combing import CombWatch
from curation.video.fields import cadence
from curation.video.frames import FilmFrames, jpeg
from curation.video.luma import KEPT_UP_TO_S, ClipLuma, SourceLuma, collecting
from curation.video.probe import VideoInfo, probe
from curation.video.remarks import remark
from curation.weights.registry import Choice, load

MOTION_FPS = cast(float, SMALL_FRAMES.fps)
THUMBNAIL_SHORT_SIDE_PX = 180
KEY_SHORT_SIDE_PX = KEY_FRAMES.short_side  # text detectors look at 640x384 at most, image encoders at 224 or 336
SMALL_SHORT_SIDE_PX = SMALL_FRAMES.short_side  # twice what Farneback looks at, and what RIFE looks at
_SMALL_CACHE_BYTES = 224 << 20  # the 2 fps frames of a quarter of an hour, also of wide video
_CLIPS_AT_ONCE, _BYTES_AT_ONCE = 8, 64 << 20
"""Clips whose frames are asked for in one pass: up to 24 frames of 854x480 are 30 MB."""


@dataclass(frozen=True)
class SourceSettings:
    """What is done with a source. Everything in here decides the content of the dataset.

    Attributes:
        gates: rules with absolute bounds on the scores of this stage; a clip that breaks one skips the later stages.
        key_frames: keep first, middle and last frame of each clip for the stages that look at frames.
        min_confidence: of a cut, from 0 to 1.
        thresholds: of the `paper` detector's passes; None for its defaults.
        small_frames: keep the 2 fps frames of each clip for the learned flow.
        overlays: with `motion`, also find logos and subtitles, which loads a text detector.
        crop_limit: of the decision whose crops the scorers see, as for `plan_delivery`; None for whole frames.
        cropped_key_frames: a later stage looks at the first, middle and last frame inside the crop.
        columns: with `motion`, score only these; None for all.
        speech: the voice activity detector with which long shots are split in pauses.
        segment_bytes, segment_clips: a segment is closed when it holds this much.
    """

    detector: str = "cascade"
    mode: Mode = "smart"
    min_s: float = 2.0
    max_s: float = 20.0
    motion: bool = True
    gates: Sequence[Rule] = ()
    key_frames: bool = False
    small_frames: bool = False
    segment_bytes: int = 64 << 20
    segment_clips: int = 64
    min_confidence: float = 0.5
    thresholds: Sequence[float] | None = None
    overlays: bool = False
    exact_key_frames: bool = True  # else the nearest 2 fps luma frames do, which saves a second decode
    crop_limit: float | None = None
    cropped_key_frames: bool = False
    columns: Collection[str] | None = None
    speech: Choice | None = None

    @property
    def decodes_key_frames(self) -> bool:
        return self.key_frames and (self.exact_key_frames or not self.motion)


@dataclass(frozen=True)
class SourceReport:
    """The end of a source: its row of `schema.SOURCES`, and how many segments came before."""

    row: dict[str, Any]
    segments: int


def failed_row(uri: str, reason: str, message: str, **columns: Any) -> dict[str, Any]:
    """The row of a source that gave nothing. With a known `duration_s`, all of it counts as lost to the error."""
    row = {"source_uri": uri, "status": "failed", "reason": reason, "message": message, "clips": 0, "kept_s": 0.0}
    row |= {"lost_transition_s": 0.0, "lost_short_s": 0.0, "lost_keyframe_s": 0.0, "lost_error_s": 0.0}
    row |= {"duration_s": 0.0} | columns
    row["lost_error_s"] = row["duration_s"]
    return row


class SourceStage:
    """Curates one source after another with the same settings and models."""

    def __init__(self, settings: SourceSettings) -> None:
        self.settings = settings
        self._detector: CutDetector = detector(settings.detector, settings.min_confidence, settings.thresholds)
        self._scorers = _SharedFrameScorers(settings)
        self._speech = load(settings.speech) if settings.speech else None

    def run(self, path: str | Path, uri: str | None = None) -> Iterator[Segment | SourceReport]:
        """Yield the source's segments in order, then one report.

        Args:
            path: a local file.
            uri: the name under which the source goes into the rows; the path itself by default.
        """
        return self.run_entries(str(path), uri or str(path), ())

    def run_entries(self, path: str, uri: str, entries: Sequence[Entry]) -> Iterator[Segment | SourceReport]:
        """`run`, for the spans that the inputs name and with their captions and columns."""
        clock = _Clock()
        known: dict[str, Any] = {}
        try:
            yield from self._run(path, uri, entries, clock, known)
        except CannotDecode as error:
            yield SourceReport(failed_row(uri, error.reason, str(error), **known, **clock.seconds), 0)
        except Exception as error:  # the boundary of one item: whatever a source does to a library, the job goes on
            where = traceback.extract_tb(error.__traceback__)[-1]
            message = f"{type(error).__name__} in {Path(where.filename).name}:{where.lineno}: {error}"
            yield SourceReport(failed_row(uri, "internal_error", message, **known, **clock.seconds), 0)

    def _run(
        self, path: str, uri: str, entries: Sequence[Entry], clock: _Clock, known: dict[str, Any]
    ) -> Iterator[Segment | SourceReport]:
        """`run`, raising; what is known about the source so far is in `known`."""
        with clock("probe_s"):
            known |= _identify(path)
            info = probe(path)
            known |= _properties(info)
            note, spans = remark(info), Spans(info, entries)
            known |= {"source_id": id_with_spans(known["source_id"], entries), "duration_s": spans.seconds}
        with clock("cuts_s"):
            watch = CombWatch(info)
            frames, overview, cuts, candidates = self._shots(info, spans, [watch.see])
            if (combed := watch.marked()) is not None:  # it may be telecine, whose cuts lie between fields
                info, spans = combed, Spans(combed, entries)
                frames, overview, cuts, candidates = self._shots(info, spans, [])
            known["hard_cuts"] = sum(cut.kind == "hard" for cut in cuts)
            known["gradual_cuts"] = sum(cut.kind == "gradual" for cut in cuts)
            if self._detector.name == "paper":
                known |= cuts_per_pass(cuts)
        yield from self._clips(uri, info, frames, spans, cuts, candidates, overview, known, spans.note() or note, clock)

    def _shots(
        self, info: VideoInfo, spans: Spans, observers: list[Callable[[int, VideoFrame], None]]
    ) -> tuple[FilmFrames, SourceLuma, list[Cut], list[Cut] | None]:
        """The pass of shot detection: what it keeps for the scores, its cuts, and the candidates that it rejected."""
        frames = self._frames(info)
        overview = SourceLuma(info, frames.grid(MOTION_FPS) if self._detector.name == "cascade" else None)
        if self.settings.motion and not info.format_runs:  # bars and logos are not the same in all formats of a video
            observers = [*observers, overview.see]
        with frames.observed(observers):
            return frames, overview, *spans.cuts(self._detector, frames)

    def _frames(self, info: VideoInfo) -> FilmFrames:
        return FilmFrames(
            info,
            small_short_side_px=SMALL_SHORT_SIDE_PX,
            preview_short_side_px=None if self.settings.decodes_key_frames else THUMBNAIL_SHORT_SIDE_PX,
            cache_bytes=_SMALL_CACHE_BYTES if info.duration_s <= KEPT_UP_TO_S else _SMALL_CACHE_BYTES // 4,
        )

    def _clips(
        self,
        uri: str,
        info: VideoInfo,
        frames: FilmFrames,
        spans: Spans,
        cuts: Sequence[Cut],
        candidates: Sequence[Cut] | None,
        overview: SourceLuma,
        known: dict[str, Any],
        note: tuple[str | None, str | None],
        clock: _Clock,
    ) -> Iterator[Segment | SourceReport]:
        """The second half of `run`: from the cuts to the report."""
        chosen = self.settings
        with clock("scores_s"):
            layout = source_layout(overview.frames())
        left_out = cuts
        if candidates is not None and not frames.damaged:  # damage looks like a transition, and has its own reason
            left_out = with_margins(cuts, candidates, info.frames, float(info.nominal_rate), chosen.min_s, info.breaks)
        speech = SourceSpeech(self._speech, info) if self._speech and info.audio else None
        with clock("cuts_s"):
            planned = spans.plan(left_out, mode=chosen.mode, min_s=chosen.min_s, max_s=chosen.max_s, speech=speech)
        segments, clips_written, kept_pts, scans = 0, 0, 0, set[str]()
        open_segment: list[FinishedClip] = []
        failures: list[ClipFailure] = []
        for batch in _batches(clock, info, planned.spans, chosen.mode, failures):
            if (part := info.at_frame(batch[0].span.start_frame)) is not frames.info:
                damaged, frames = frames.damaged, self._frames(part)
                frames.damaged = damaged
            with clock("scores_s"):
                finished = self._score(
                    uri, part, frames, known["source_id"], spans, batch, candidates, overview, layout
                )
            for made, clip in zip(batch, finished, strict=True):
                unfit = failure_of(made, frames, chosen.min_s, chosen.max_s)
                if failure := damage_in(part, frames, made.span) or unfit:
                    failures.append(failure)
                    continue
                clips_written += 1
                scans.add(clip.row["scan"])
                kept_pts += clip.row["end_pts"] - clip.row["start_pts"]
                open_segment.append(clip)
                size = sum(each.nbytes for each in open_segment)
                if size >= chosen.segment_bytes or len(open_segment) >= chosen.segment_clips:
                    yield Segment(known["source_id"], segments, open_segment)
                    segments, open_segment = segments + 1, []
        if open_segment:
            yield Segment(known["source_id"], segments, open_segment)
            segments += 1
        planned_pts = sum(span.end_pts - span.start_pts for span in planned.spans)
        lost_error_s = float((planned_pts - kept_pts) * info.time_base)
        status, (reason, message) = "ok", note
        if failures:
            reason, message = failures[0].reason, f"{len(failures)} clips lost: {failures[0].message}"
            status = "ok" if clips_written else "failed"
        elif not clips_written and reason is None:
            reason = "no_clips"
            message = (
                f"no shot of at least {chosen.min_s:g} s remains (video: {planned.seconds_in:.2f} s, {len(cuts)} cuts)"
            )
        elif reason is None:
            reason, message = _about_fields(scans)
        row = {"source_uri": uri, "status": status, "reason": reason, "message": message, **known}
        row |= {"duration_s": planned.seconds_in, "clips": clips_written, "kept_s": float(kept_pts * info.time_base)}
        row |= {"lost_transition_s": planned.lost_transition_s, "lost_short_s": planned.lost_short_s}
        row |= {"lost_keyframe_s": planned.lost_keyframe_s, "lost_error_s": lost_error_s, **clock.seconds}
        yield SourceReport(row, segments)

    def _score(
        self,
        uri: str,
        info: VideoInfo,
        frames: FilmFrames,
        source: str,
        spans: Spans,
        clips: Sequence[Clip],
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
            with collecting(frames, lumas if chosen.motion else []):
                frames.prefetch(motion_pts, _flat(wanted), short_side, loop_filter=exact or chosen.motion)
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
            scored.luma, scored.source = LumaFrames(*luma.frames()), {"layout": layout}
            if candidates is not None:
                scored.source["continuity"] = continuity(candidates, clip.span.start_frame, clip.span.end_frame)
            self._scorers.score(scored, info, frames, grid, clip.span.start_pts, broken)
            finished.append(scored)
        return finished


class _SharedFrameScorers:
    """The scorers and gates that run where a clip's frames are decoded, from its source or from its own file."""

    def __init__(self, settings: SourceSettings) -> None:
        self._settings = settings
        scorers = [each for each in SCORERS if settings.motion and each.stage == SOURCE]
        tasks = [
            Task(each, tuple(each.columns), {}) for each in scorers if settings.overlays or not each.only_with_role
        ]
        tasks = tasks if settings.columns is None else only(tasks, settings.columns)
        runners = [in_this_process(task, Context(), {}) for task in tasks]
        self._before_crop = [runner for runner in runners if not runner.sees_crop]
        self._after_crop = [runner for runner in runners if runner.sees_crop]
        self.need_frames = settings.small_frames or any(task.frames or task.scorer.needs_luma for task in tasks)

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
                clip.small = small, (used - start_pts) * float(info.time_base)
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
        delivery = plan_delivery(clip.row, self._settings.crop_limit)
        if delivery.is_cropped:
            clip.cropped = cropped_frames(clip, delivery.box, key_frames=self._settings.cropped_key_frames)


def damage_in(info: VideoInfo, frames: FilmFrames, span: ClipSpan) -> ClipFailure | None:
    """What becomes of a clip where the decoder had to make up a frame in part. Not all frames were decoded."""
    damaged = [number for number in frames.damaged if span.start_frame <= number < span.end_frame]
    if not damaged:
        return None
    at_s = float(info.times_s[min(damaged)])
    return ClipFailure(span, "damaged_frames", f"{info.path}: damaged at {at_s:.1f} s")


def _batches(
    clock: _Clock, info: VideoInfo, spans: Sequence[ClipSpan], mode: Mode, failures: list[ClipFailure]
) -> Iterator[list[Clip]]:
    """Clips as they are cut, a few of one format at a time; those that fail go to `failures`."""
    clips = (clip for some in disjoint(spans) for clip in cut_clips(info, some, mode=mode))
    batch: list[Clip] = []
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


def _shown(info: VideoInfo, clip: Clip) -> np.ndarray:
    """Numbers of the film's frames that the clip shows, in order."""
    span, found = clip.span, cadence(info) if clip.scan == "detelecined" else None
    numbers = np.arange(span.start_frame, span.end_frame)
    return numbers if found is None else numbers[found.new[numbers]]


def _middle_pts(info: VideoInfo, clip: Clip) -> int:
    shown = _shown(info, clip)
    return int(info.pts[shown[(len(shown) - 1) // 2]])


def _key_pts(info: VideoInfo, clip: Clip) -> list[int]:
    """First, middle and last frame."""
    shown = _shown(info, clip)
    return [int(info.pts[shown[0]]), _middle_pts(info, clip), int(info.pts[shown[-1]])]


def _flat(lists: Sequence[Sequence[int]]) -> list[int]:
    return sorted({each for part in lists for each in part})


def _thumbnail(picture: np.ndarray) -> bytes:
    """JPEG of an RGB picture at the thumbnail's size."""
    height, width = picture.shape[:2]
    scale = THUMBNAIL_SHORT_SIDE_PX / min(height, width)
    if scale < 1:
        size = (round(width * scale), round(height * scale))
        picture = cv2.resize(picture, size, interpolation=cv2.INTER_AREA)
    return jpeg(picture)


__getattr__ = former(__name__, "curation._released.source")
