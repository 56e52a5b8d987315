"""Times that count frames, and so are seconds only once the video is known."""

from collections.abc import Sequence
from contextlib import suppress

from curation.errors import CannotDecode
from curation.fetch.entry import Entry, Span, Time, frame_at, is_timecode
from curation.video._opening import open_video
from curation.video.info import VideoInfo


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
            return time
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
