"""Join a video file and an audio file into one without re-encoding, as sites serve them apart."""

import heapq
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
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
    return joined_runs([parts], stem)


def joined_runs(runs: Sequence[Sequence[str]], stem: str) -> str:
    """As `joined`, for several sets of parts with their own timestamps. Each starts where the video before it ends."""
    try:
        return _write(runs, f"{stem}.mp4")  # it keeps exact timestamps, where Matroska rounds to milliseconds
    except ValueError, av.FFmpegError:  # a codec that MP4 does not hold, such as VP8
        return _write(runs, f"{stem}.mkv")


def _write(runs: Sequence[Sequence[str]], path: str) -> str:
    # Without random ids in the header, the same download has the same source_id.
    with _opened(max(runs, key=len)) as streams, av.open(path, "w", container_options={"fflags": "+bitexact"}) as out:
        copies = [out.add_stream_from_template(stream, opaque=True) for stream in streams]
        end_s: Fraction | None = None  # of the video so far
        decoded_s: dict[int, Fraction] = {}  # by stream, the time of its last packet
        for run in runs:
            with _opened(run) as own:
                start_s = Fraction(own[0].container.start_time or 0, av.time_base) if own else Fraction(0)  # type: ignore[attr-defined]
                shift_s, before_s = Fraction(0) if end_s is None else end_s - start_s, dict(decoded_s)
                timed = map(_packets, own, copies, repeat(start_s), repeat(shift_s))
                for time_s, packet in heapq.merge(*timed, key=lambda each: each[0]):
                    assert packet.stream is not None
                    index = packet.stream.index
                    if index and index in before_s and time_s <= before_s[index]:
                        continue  # the audio of the run before has lasted longer than its video
                    if not index:
                        shown_s = ((packet.pts or 0) + (packet.duration or 1)) * packet.time_base
                        end_s = shown_s if end_s is None else max(end_s, shown_s)
                    decoded_s[index] = time_s
                    out.mux(packet)
    return path


@contextmanager
def _opened(parts: Sequence[str]) -> Iterator[list[av.stream.Stream]]:
    with ExitStack() as stack:
        video, *others = (stack.enter_context(av.open(part, options={"format_whitelist": _FORMATS})) for part in parts)
        yield [*video.streams.video[:1], *(stream for each in others for stream in each.streams.audio[:1])]


def _packets(
    stream: av.stream.Stream, copy: av.stream.Stream, start_s: Fraction, shift_s: Fraction
) -> Iterator[tuple[Fraction, av.Packet]]:
    """The stream's packets as those of its copy, later by `shift_s`, each with its time. `start_s`: of the video."""
    is_untimed = stream.container.format.name in _UNTIMED
    for packet in stream.container.demux(stream):  # type: ignore[attr-defined]
        if packet.size:
            if is_untimed:
                packet.pts = packet.dts = (packet.pts or 0) + round(start_s / packet.time_base)
            if shift := round(shift_s / packet.time_base):
                packet.pts, packet.dts = (None if at is None else at + shift for at in (packet.pts, packet.dts))
            packet.stream = copy
            yield (packet.dts or 0) * packet.time_base, packet
