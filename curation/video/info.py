"""What `probe` knows about a video: its header, and an index of its frames."""

import bisect
from dataclasses import dataclass, field, replace
from fractions import Fraction
from functools import cached_property
from typing import NamedTuple

import av
import numpy as np
from av.video.format import VideoFormat

from curation.video._format import Format
from curation.video.color import Color
from curation.video.crop import Margins
from curation.video.telecine import Field
from curation.video.timeline import FrameTimes, exact_times, is_gap, usual_step


class Note(NamedTuple):
    """Something that a person should know about a video that can be read. `reason` is a stable slug."""

    reason: str
    message: str


@dataclass(frozen=True)
class AudioInfo:
    """The audio stream that the video's clips get."""

    codec: str
    sample_rate: int  # Hz
    channels: int
    start_s: float
    duration_s: float
    stream: int | None = None  # its index in the file
    probe_bytes: int = 0  # of one that starts late: how far libav must read to find it


@dataclass(frozen=True, eq=False)
class VideoInfo:
    """One film's video stream. Arrays have one entry per frame, in presentation order."""

    path: str
    container: str
    codec: str
    profile: str
    pixel_format: str
    bit_depth: int
    width: int  # stored pixels inside `crop`, before rotation and aspect correction
    height: int
    rotation: int  # degrees clockwise that show the film upright, after `flipped`: 0, 90, 180 or 270
    sample_aspect_ratio: Fraction
    color_range: str  # "tv", "pc" or "unspecified"
    color_space: str
    time_base: Fraction  # seconds per pts unit
    nominal_rate: Fraction  # frames per second
    pts: np.ndarray  # int64, strictly increasing
    packet_size: np.ndarray  # int64, bytes of the packet that carries the frame
    keyframe: np.ndarray  # bool: the packet is flagged as a random-access point, and decodes alone
    decode_rank: np.ndarray  # int64: position of the frame's packet in decoding (file) order, from 0
    end_pts: int  # pts at which the last frame's display ends
    audio: AudioInfo | None
    flipped: bool = False  # shown as in a mirror: its rows change places, top for bottom, before the rotation
    b_frames_optional: bool = False  # surely no other frame refers to B-frames (references.py)
    references_kept: int = 16  # reference frames that the decoder keeps, at most; known where b_frames_optional
    restarts: bool = False  # its timestamps start again, as in joined recordings; `pts` runs on
    packets: list[av.Packet] | None = field(default=None, repr=False)  # as read, of a small file: it is not read again
    stream: int | None = None  # its index in the file
    field_order: int = 1  # libav's AVFieldOrder, as the file states it: 0 unknown, 1 progressive, else interlaced
    interlaced: bool = False  # its fields were taken one after the other: fields.py looks at them, not `probe`
    decoder_options: dict[str, str] = field(default_factory=dict)  # needed to start anywhere but at the first packet
    color: Color | None = None  # with what players assume where tags are missing
    clock_restarts: tuple[int, ...] = ()  # first frames after a restart of the clock
    dropouts: tuple[int, ...] = ()  # first frames after a gap in which packets were lost
    format_runs: tuple[tuple[int, Format], ...] = ()  # (first frame, format) of each run, if there are several
    side_alpha: bool = False  # VP8 or VP9 with an alpha channel beside the packets
    corrected_times: np.ndarray | None = field(default=None, repr=False)  # where the file's are wrong: see order.py
    recovery_points: tuple[tuple[int, int], ...] = ()  # of intra refresh: (frame to start at, first that is then whole)
    stereo: str | None = None  # the layout of both eyes in a frame, where a tag states one
    combed: tuple[tuple[int, Field], ...] = ()  # (frame, its first field) that no flag announces: see combing.py
    crop: Margins | None = None  # what the container hides of each decoded frame
    projection: str | None = None  # of 360° video and the like, where a tag states one
    notes: tuple[Note, ...] = ()  # on the choice of audio and on the crop
    delay_s: float = 0.0  # the time that a player shows at the first frame: another stream may start earlier
    exact_rate: Fraction | None = None  # that `pts` keep to but for their rounding: see timeline.py

    @property
    def frames(self) -> int:
        return len(self.pts)

    @property
    def exact(self) -> VideoInfo:
        """The same frames without the container's rounding. Its pts measure time, but name no packet and no clip."""
        return self._exact or self

    @cached_property
    def _exact(self) -> VideoInfo | None:
        if self.exact_rate is None:
            return None
        edges, time_base = exact_times(FrameTimes(np.append(self.pts, self.end_pts), self.time_base), self.exact_rate)
        return replace(self, pts=edges[:-1], end_pts=int(edges[-1]), time_base=time_base, exact_rate=None)

    @cached_property
    def times_s(self) -> np.ndarray:
        """Display time of each frame in seconds from the first frame (float64)."""
        return (self.exact.pts - self.exact.pts[0]) * float(self.exact.time_base)

    @property
    def duration_s(self) -> float:
        return float((self.exact.end_pts - int(self.exact.pts[0])) * self.exact.time_base)

    @cached_property
    def gaps(self) -> np.ndarray:
        """Per frame, the time after it in which there is no video (pts units); 0 for most."""
        if self.frames < 3:
            return np.zeros(self.frames, np.int64)
        steps, usual = np.diff(self.pts, append=self.end_pts), usual_step(self.pts)
        return np.where(is_gap(steps, usual, self.time_base), steps - usual, 0)

    @cached_property
    def footage_s(self) -> float:
        """The duration without gaps."""
        return float((self.end_pts - int(self.pts[0]) - int(self.gaps.sum())) * self.time_base)

    @cached_property
    def breaks(self) -> list[int]:
        """Frames that no clip may continue into: after a gap, a restart of the clock, or a change of format."""
        after_gaps = (np.flatnonzero(self.gaps[:-1]) + 1).tolist()
        return sorted({*after_gaps, *self.clock_restarts, *(first for first, _ in self.format_runs[1:])})

    @cached_property
    def _by_format(self) -> dict[Format, VideoInfo]:
        return {
            each: self if each == self.format_runs[0][1] else _in_format(self, each) for _, each in self.format_runs
        }

    def at_frame(self, frame: int) -> VideoInfo:
        """The same video, described by the format of this frame."""
        run = bisect.bisect_right(self.format_runs, frame, key=lambda each: each[0])
        return self._by_format[self.format_runs[run - 1][1]] if run else self

    @cached_property
    def anchors(self) -> np.ndarray:
        """Numbers, increasing, of the frames before which no frame is decoded that is shown later: I- and P-frames."""
        order = np.argsort(self.decode_rank)
        return np.sort(order[order == np.maximum.accumulate(order)])

    @property
    def note(self) -> str:
        """What a person should know about breaks in the video; nothing as a rule."""
        return self.discontinuity[1]

    @property
    def discontinuity(self) -> tuple[str | None, str]:
        """(reason, message) about the first kind of break that the video has."""
        gaps = (np.flatnonzero(self.gaps[:-1]) + 1).tolist()
        changes = [first for first, _ in self.format_runs[1:]]
        for reason, frames, what in (
            ("timestamps_restart", self.clock_restarts, "its timestamps start again"),
            ("format_changes", changes, "its frame size, rate or color format changes"),
            ("timestamp_gaps", gaps, f"its timestamps skip {self.duration_s - self.footage_s:.1f} s in all, first"),
        ):
            if frames:
                before = frames[0] - 1
                at_s = float((int(self.pts[before + 1] - self.pts[0]) - int(self.gaps[before])) * self.time_base)
                more = f" ({len(frames)} times)" * (len(frames) > 1)
                return reason, f"{what} after {at_s:.1f} s{more}; clips are cut there"
        return None, ""

    @property
    def display_size(self) -> tuple[int, int]:
        """(width, height) in square pixels, upright."""
        width, height = round(self.width * self.sample_aspect_ratio), self.height
        return (height, width) if self.rotation in (90, 270) else (width, height)


def _in_format(info: VideoInfo, found: Format) -> VideoInfo:
    return replace(
        info,
        width=found.width,
        height=found.height,
        sample_aspect_ratio=found.sample_aspect_ratio or Fraction(1),
        pixel_format=found.pixel_format,
        bit_depth=VideoFormat(found.pixel_format).components[0].bits,
        nominal_rate=found.rate
        if found.rate and len({each.rate for _, each in info.format_runs}) > 1
        else info.nominal_rate,
        color=found.color.assumed(found.width, found.height, found.pixel_format),
    )
