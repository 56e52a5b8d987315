"""What a clip is: the span of film asked for, and what came of it."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Literal

from curation.video.scan import Scan

if TYPE_CHECKING:
    from curation.video.info import VideoInfo

Mode = Literal["smart", "keyframe", "exact"]
MODES: tuple[Mode, ...] = ("smart", "keyframe", "exact")


@dataclass(frozen=True)
class ClipSpan:
    """A stretch of one shot, `[start, end)` in pts of the video stream and in frame numbers (presentation order)."""

    start_pts: int
    end_pts: int
    start_frame: int
    end_frame: int
    shot: int  # shot of the film, counted from 0

    @property
    def frames(self) -> int:
        return self.end_frame - self.start_frame

    def exact(self, info: VideoInfo) -> ClipSpan:
        """Return the same frames in the pts of `info.exact`."""
        if (exact := info.exact) is info:
            return self
        is_last = self.end_frame == info.frames
        end_pts = exact.end_pts if is_last else exact.pts[self.end_frame]
        if self.end_pts < (info.end_pts if is_last else info.pts[self.end_frame]):
            end_pts -= exact.gaps[self.end_frame - 1]
        return replace(self, start_pts=int(exact.pts[self.start_frame]), end_pts=int(end_pts))

    def seconds(self, info: VideoInfo) -> float:
        """Return its duration, which does not depend on the video's container."""
        exact = self.exact(info)
        return (exact.end_pts - exact.start_pts) * float(info.exact.time_base)


@dataclass(frozen=True)
class Stretch:
    """Frames `[start, start + frames)` of a clip, counted at its own rate or at the one that it is delivered at."""

    start: int
    frames: int


@dataclass(frozen=True)
class EncodedClip:
    """A finished clip."""

    span: ClipSpan
    data: bytes = field(repr=False)  # mp4, index first
    frames: int
    width: int  # shown: upright, square pixels
    height: int
    rate_fps: float  # frames / duration
    codec: str  # of the video, by FFmpeg's name
    has_audio: bool
    copied_s: float  # footage taken over without re-encoding
    scan: Scan = "progressive"  # interlaced: what moves is combed
    copied: range = range(0)  # the source's frames whose packets it has


@dataclass(frozen=True)
class ClipFailure:
    """A span that could not be made into a clip. `reason` is a stable slug, the message is for a person."""

    span: ClipSpan
    reason: str
    message: str
