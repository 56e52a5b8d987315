"""Join a video file and an audio file into one without re-encoding, as sites serve them apart."""

import heapq
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from fractions import Fraction
from itertools import repeat

import av

_UNTIMED = ("aac", "mp3", "ac3", "eac3")  # bare audio, whose times start at 0
_FORMATS = ",".join(("mov", "matroska", "mpegts", "flv", "ogg", "flac", "wav", *_UNTIMED))
"""A file that is a playlist would make libav open others."""


def joined(parts: Sequence[str], stem: str) -> str:
    """Write the video of the first part and the audio of the others to `stem` with a suffix; returns that path.

    Raises:
        av.FFmpegError: a part is damaged.
    """
    try:
        return _write(parts, f"{stem}.mp4")  # it keeps exact timestamps, where Matroska rounds to milliseconds
    except (ValueError, av.FFmpegError):  # a codec that MP4 does not hold, such as VP8
        return _write(parts, f"{stem}.mkv")


def _write(parts: Sequence[str], path: str) -> str:
    with ExitStack() as stack:
        video, *others = (stack.enter_context(av.open(part, options={"format_whitelist": _FORMATS})) for part in parts)
        streams = [*video.streams.video[:1], *(stream for each in others for stream in each.streams.audio[:1])]
        # Without random ids in the header, the same download has the same source_id.
        out = stack.enter_context(av.open(path, "w", container_options={"fflags": "+bitexact"}))
        copies = [out.add_stream_from_template(stream, opaque=True) for stream in streams]
        start_s = Fraction(video.start_time or 0, av.time_base)
        for _, packet in heapq.merge(*map(_packets, streams, copies, repeat(start_s)), key=lambda timed: timed[0]):
            out.mux(packet)
    return path


def _packets(
    stream: av.stream.Stream, copy: av.stream.Stream, start_s: Fraction
) -> Iterator[tuple[Fraction, av.Packet]]:
    """The stream's packets as those of its copy, each with its time in seconds. `start_s`: of the video."""
    is_untimed = stream.container.format.name in _UNTIMED
    for packet in stream.container.demux(stream):  # type: ignore[attr-defined]
        if packet.size:
            if is_untimed:
                packet.pts = packet.dts = (packet.pts or 0) + round(start_s / packet.time_base)
            packet.stream = copy
            yield (packet.dts or 0) * packet.time_base, packet
