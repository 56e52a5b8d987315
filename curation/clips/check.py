"""Reads a finished clip back: are its frames the planned ones, at the planned times, and does it start decodable?"""

import io
from collections.abc import Mapping
from typing import NamedTuple

import av
import numpy as np

from curation.clips.clip import ClipFailure, ClipSpan, EncodedClip
from curation.plural import plural
from curation.video.bitstream.order import OrderCheck, corrected_times
from curation.video.info import VideoInfo
from curation.video.timeline import usual_step


class _Decoded(NamedTuple):
    """What is checked of a frame. The frames of a whole clip would not fit into memory."""

    pts: int | None
    size: tuple[int, int]
    is_corrupt: bool


def check_clip(data: bytes, info: VideoInfo, span: ClipSpan, decoded: int = 1) -> str | None:
    """What is wrong with the clip of `span`, or None.

    Reads every packet. Decodes the first `decoded` frames only, unless the order of its times is suspect.
    If these are all of its frames, none may be damaged.
    """
    try:
        with av.open(io.BytesIO(data), "r", format="mp4") as container:
            stream = container.streams.video[0]
            clip, film = stream.time_base, info.time_base
            assert clip is not None
            size = stream.codec_context.width, stream.codec_context.height
            frames, times, order = list[_Decoded](), [], OrderCheck(stream.codec_context)
            # The headers of MPEG-4 do not show a packed stream, and it decodes quickly.
            may_be_packed = stream.codec_context.name == "mpeg4" and stream.codec_context.has_b_frames
            for packet in container.demux(stream):
                if packet.size and packet.pts is not None:
                    times.append(packet.pts)
                    order.see(packet, packet.pts)
                if len(frames) < decoded:
                    for frame in stream.codec_context.decode(packet if packet.size else None):
                        frames.append(_Decoded(frame.pts, (frame.width, frame.height), frame.is_corrupt))
        if (order.suspect or may_be_packed) and _is_out_of_order(data):
            return "its frame times are not in the order in which its frames are shown"
    except (av.error.FFmpegError, IndexError) as error:
        return f"the clip cannot be read back ({error})"
    shown = np.sort(np.array(times, dtype=np.int64))
    planned = np.unique(info.pts[span.start_frame : span.end_frame])  # a frame that is not shown has no own time
    planned -= span.start_pts
    if len(shown) != len(planned):
        return f"{plural(len(shown), 'frame was', 'frames were')} written, {len(planned)} planned"
    # Compare in whole numbers: shown * clip unit == planned * film unit.
    if not np.array_equal(shown * clip.numerator * film.denominator, planned * film.numerator * clip.denominator):
        return "frame times differ from the source's"
    if [frame.pts for frame in frames[:decoded]] != shown[:decoded].tolist():
        return f"the first {plural(decoded, 'frame does', 'frames do')} not all decode"
    if decoded == span.frames and any(frame.is_corrupt for frame in frames):
        return "a frame is damaged"
    if any(frame.size != size for frame in frames):
        return f"its frames are not all {size[0]}x{size[1]}, as its header says"
    return None


def _is_out_of_order(data: bytes) -> bool:
    with av.open(io.BytesIO(data), "r", format="mp4") as container:
        stream = container.streams.video[0]
        return corrected_times(stream.codec_context, container.demux(stream)) is not None


# ----------------------------------------------------------------------------------------------------------------------
# The last check before a clip is committed: whatever its source did, it must be what its row will say.

_SLACK_S = 1e-3  # bounds are rounded to the source's time base
_RATE_FACTOR = 3  # phones halve their frame rate in the dark


def failure_of(
    clip: EncodedClip, info: VideoInfo, sizes: Mapping[int, tuple[int, int]], min_s: float, max_s: float
) -> ClipFailure | None:
    """Why the clip is unfit, if it is. `sizes`: of the frames of its source that shot detection has decoded."""
    span = clip.span
    seconds = span.seconds(info)
    where = f"{info.path}: the clip at {info.times_s[span.start_frame]:.1f} s"
    if not min_s - _SLACK_S <= seconds <= max_s + _SLACK_S:
        return ClipFailure(span, "bad_duration", f"{where} lasts {seconds:.2f} s, outside {min_s:g} to {max_s:g} s")
    seen = sorted({sizes[number] for number in range(span.start_frame, span.end_frame) if number in sizes})
    if len(seen) > 1:
        listed = " and ".join(f"{width}x{height}" for width, height in seen)
        return ClipFailure(span, "mixed_sizes", f"{where} has frames of {listed}")
    rates = [float(info.nominal_rate)]
    if span.frames > 1:  # a part of the video may have a steady rate of its own
        rates.append(float(1 / (usual_step(info.pts[span.start_frame : span.end_frame]) * info.time_base)))
    if not any(1 / _RATE_FACTOR <= clip.frames / (seconds * rate) <= _RATE_FACTOR for rate in rates):
        found = f"{plural(clip.frames, 'frame')} in {seconds:.2f} s, though the video has {rates[0]:.4g} fps"
        return ClipFailure(span, "bad_frame_count", f"{where} has {found}")
    return None
