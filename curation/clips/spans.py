"""Curate only the time spans that a list names: find the cuts inside them, and plan clips that stay inside them.

A video without spans is one span. Its seconds in are those of its spans.
"""

import hashlib
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import numpy as np

from curation.clips.clip import ClipSpan, Mode
from curation.clips.plan import Plan, SpeechAt, plan
from curation.cuts.continuity import cuts_and_candidates
from curation.cuts.cut import Cut, CutDetector, cut_time_s
from curation.cuts.ranges import Frames, Range
from curation.errors import CannotDecode
from curation.fetch.identity import ID_BYTES
from curation.fetch.member import Entry, Span, Time, frame_at, is_timecode
from curation.plural import plural
from curation.video.damage import smeared_ranges
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo
from curation.video.opening import open_video
from curation.video.window import Window

_CONTEXT_S = 0.5  # a span often starts a frame or two before a cut, which a detector finds only if it sees both shots


def id_with_spans(content_id: str, entries: Sequence[Entry]) -> str:
    """A source's id covers its spans: two copies of a video with different spans are not duplicates."""
    spans = sorted({repr(entry.span) for entry in entries})
    if not any(entry.span for entry in entries):
        return content_id
    return hashlib.blake2b(
        f"{content_id}{spans}".encode(), digest_size=ID_BYTES, person=b"clipmill-spans-1"
    ).hexdigest()


class Spans:
    """The spans of one video. They may overlap; where two give the same clip, the earlier row has it."""

    def __init__(self, info: VideoInfo, entries: Sequence[Entry]) -> None:
        """Raises CannotDecode if all spans start after the video's end."""
        self._info = info
        self._edges = np.append(info.pts, info.end_pts) - np.append(0, np.cumsum(info.gaps))  # gaps are no footage
        self._ranges: dict[tuple[int, int], dict[str, Any]] = {}  # frames [first, stop) -> what their clips carry
        self.origins: dict[Frames, Frames] = {}  # of each planned clip, the span that it came from
        edges_s, entries = np.append(info.times_s, info.duration_s), entries or [Entry(None, {})]
        spans_s = in_seconds(info, entries)
        starts_s = [span[0] for span in spans_s if span]
        self._outside = sum(start >= info.duration_s for start in starts_s)
        for span, (_, row) in zip(spans_s, entries, strict=True):
            start_s, end_s = span or (0.0, None)
            if start_s < info.duration_s:
                first, stop = FilmFrames.nearest_indices(
                    edges_s, np.array([start_s, edges_s[-1] if end_s is None else end_s])
                )
                self._ranges.setdefault((int(first), int(stop)), row)
        self._repeated = len(entries) - self._outside - len(self._ranges)
        if not self._ranges:
            raise CannotDecode(
                "span_outside",
                f"{info.path}: lasts {info.duration_s:.1f} s, but its first span starts at {min(starts_s):.1f} s; "
                "if the videos are already cut, set input.span=off",
            )

    @property
    def seconds(self) -> float:
        return float(sum(int(self._edges[b] - self._edges[a]) for a, b in self._ranges) * self._info.time_base)

    def seconds_of(self, cuts: Sequence[Cut]) -> float:
        """How much of the spans these cuts take, which must not overlap."""
        overlaps = ((max(a, cut.start_frame), min(b, cut.end_frame)) for a, b in self._ranges for cut in cuts)
        return float(sum(int(self._edges[b] - self._edges[a]) for a, b in overlaps if a < b) * self._info.time_base)

    def note(self) -> tuple[str, str] | None:
        """(reason, message) about rows that gave nothing."""
        if self._outside:
            return "span_outside", f"{self._outside} of its spans start after its end at {self._info.duration_s:.1f} s"
        if self._repeated:
            return (
                "repeated_rows",
                f"{plural(self._repeated, 'row repeats', 'rows repeat')} the span of an earlier row, "
                "whose caption is used",
            )
        return None

    def cuts(
        self, detector: CutDetector, frames: FilmFrames, part: Range | None = None
    ) -> tuple[list[Cut], list[Cut] | None]:
        """As `cuts_and_candidates`, but nothing is decoded that the spans do not need. `part`: only this range's."""
        part = part or Range(0, self._info.frames)
        cuts: list[Cut] = []
        candidates: list[Cut] | None = None
        for first, stop in part.windows(self.windows()):
            window = frames if stop - first == self._info.frames else Window(frames, first, stop)
            found, rejected = cuts_and_candidates(detector, window.info, window)
            cuts += filter(part.owns, (self._moved(cut, first) for cut in found))
            if rejected is not None:
                candidates = [*(candidates or []), *filter(part.owns, (self._moved(cut, first) for cut in rejected))]
        if (0, self._info.frames) not in self._ranges:
            cuts = [cut for cut in cuts if any(a < cut.end_frame and cut.start_frame < b for a, b in self._ranges)]
        return cuts, candidates

    def plan(
        self, cuts: Sequence[Cut], *, mode: Mode, min_s: float, max_s: float, speech: SpeechAt | None = None
    ) -> Plan:
        """As `plan`. Its clips are in order of their starts, and may overlap."""
        info, edges, clips = self._info, self._edges, list[ClipSpan]()
        whole = transition = short = keyframe = shots = 0
        self.origins = {}
        for first, stop in sorted(self._ranges):
            outside = [Cut(b, 0.0, "gradual", a, b, 1.0, 0.0) for a, b in ((0, first), (stop, info.frames)) if a < b]
            near = [cut for cut in cuts if first <= cut.end_frame and cut.start_frame <= stop]
            part = plan(info, [*near, *outside], mode=mode, min_s=min_s, max_s=max_s, speech=speech)
            length = int(edges[stop] - edges[first])
            transition += part.lost_transition_pts - (int(edges[-1] - edges[0]) - length)
            short, keyframe, whole = short + part.lost_short_pts, keyframe + part.lost_keyframe_pts, whole + length
            for clip in part.spans:
                if (key := (clip.start_frame, clip.end_frame)) in self.origins:
                    whole -= clip.end_pts - clip.start_pts
                else:
                    self.origins[key] = first, stop
                    clips.append(replace(clip, shot=clip.shot + shots))
            shots = clips[-1].shot + 1 if clips else 0
        clips.sort(key=lambda clip: (clip.start_frame, clip.end_frame))
        a, b, c, d = (float(pts * info.time_base) for pts in (whole, transition, short, keyframe))
        return Plan(clips, a, b, c, d, transition, short, keyframe)

    def row(self, clip: ClipSpan) -> dict[str, Any]:
        """The caption and columns of a planned clip."""
        return self._ranges[self.origins[clip.start_frame, clip.end_frame]]

    def windows(self) -> list[Frames]:
        """The stretches in which cuts are looked for."""
        info, windows = self._info, list[tuple[int, int]]()
        context = max(2, round(_CONTEXT_S * info.nominal_rate))
        for first, stop in sorted(each for each in self._ranges if each[0] < each[1]):
            first, stop = max(0, first - context), min(info.frames, stop + context)
            if windows and first <= windows[-1][1]:
                first, stop = windows[-1][0], max(stop, windows.pop()[1])
            windows.append((first, stop))
        return windows

    def _moved(self, cut: Cut, by: int) -> Cut:
        frames = {name: getattr(cut, name) + by for name in ("frame", "start_frame", "end_frame")}
        return replace(cut, time_s=cut_time_s(self._info, cut.frame + by), **frames)


def damage_as_cuts(info: VideoInfo, damaged: Collection[int]) -> list[Cut]:
    """Return what these damaged frames spoil as transitions, so that the rest of their shots gives clips."""
    times_s = np.append(info.times_s, info.duration_s)
    return [
        Cut(each.stop, float(times_s[each.stop]), "gradual", each.start, each.stop, score=1.0, pass_fps=0.0)
        for each in smeared_ranges(info, damaged)
    ]


def disjoint(clips: Sequence[ClipSpan]) -> Iterator[list[ClipSpan]]:
    """Clips in order of their starts, as few lists without overlaps: `cut_clips` takes one in a pass."""
    layers: list[list[ClipSpan]] = []
    for clip in clips:
        if (layer := next((each for each in layers if each[-1].end_frame <= clip.start_frame), None)) is None:
            layers.append(layer := [])
        layer.append(clip)
    return iter(layers)


# ----------------------------------------------------------------------------------------------------------------------
# Times that count frames, and so are seconds only once the video is known.


def in_seconds(info: VideoInfo, entries: Sequence[Entry]) -> list[tuple[float, float | None] | None]:
    """The span of each entry, from the video's first frame.

    Timecodes count from the file's own start timecode, as an editor shows them, unless one of them lies before it.

    Raises:
        CannotDecode: a timecode has more frames in a second than the video.
    """
    rate_fps = float(info.nominal_rate)
    timecodes = [time for span, _ in entries if span for time in span if isinstance(time, str) and is_timecode(time)]
    try:
        earliest = min((frame_at(time, rate_fps) for time in timecodes), default=0)
    except ValueError as error:
        raise CannotDecode("span_outside", f"{info.path}: {error}; give the list a column fps") from None
    start = _start_frame(info) if earliest else 0
    start = start if start <= earliest else 0

    def seconds(time: Time) -> float:
        if not isinstance(time, str):
            return max(0.0, time - info.delay_s)
        frame = frame_at(time, rate_fps)
        if is_timecode(time):
            return (frame - start) / rate_fps
        return float(info.times_s[frame]) if frame < info.frames else max(info.duration_s, frame / rate_fps)

    def bounds(span: Span) -> tuple[float, float | None]:
        start_s = seconds(span[0])
        return start_s, None if span[1] is None else max(start_s, seconds(span[1]))

    return [None if span is None else bounds(span) for span, _ in entries]


def _start_frame(info: VideoInfo) -> int:
    """The frame count of the timecode that a camera or an editor has given the first frame; 0 without one."""
    with open_video(info.path)[0] as file, suppress(ValueError):
        for tags in (file.metadata, *(stream.metadata for stream in file.streams)):
            if timecode := tags.get("timecode") or tags.get("TIMECODE"):
                return frame_at(timecode, float(info.nominal_rate))
    return 0
