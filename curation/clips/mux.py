"""Writes one clip as mp4 bytes: samples in, file out, the same bytes every time.

FFmpeg's muxer writes the boxes. Decoding times are made here, from the presentation times alone, because copied and
re-encoded packets come with clocks of their own. The index is then moved to the front, so that a browser can begin at
once.
"""

import heapq
import io
import math
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from fractions import Fraction

import av
import numpy as np
from av.audio.stream import AudioStream
from av.bitstream import BitStreamFilterContext
from av.container import OutputContainer
from av.video.stream import VideoStream

from curation.clips.encode import Encoded
from curation.clips.mp4 import boxes
from curation.clips.sound import Sound
from curation.video.bitstream import nal_units
from curation.video.color import Color

_AUDIO_HZ = 48000


@dataclass
class Sample:
    """One video packet of a clip, in decoding order."""

    packet: av.Packet
    pts: int  # in the film's time base, from the clip's first frame
    key: bool


@dataclass(frozen=True)
class VideoTrack:
    """The video of a clip."""

    template: VideoStream  # codec, size, colour, aspect and rotation
    samples: Sequence[Sample]
    time_base: Fraction
    end_pts: int  # length of the clip
    sample_aspect_ratio: Fraction
    extradata: bytes | None = None  # replaces the template's
    tag: str | None = None  # sample entry, where FFmpeg's choice would be wrong
    display_matrix: tuple[int, ...] | None = None  # replaces the template's
    color: Color | None = None  # replaces the template's


def encoded_track(
    codec: str, piece: Sequence[Encoded], time_base: Fraction, start_pts: int, end_pts: int
) -> VideoTrack:
    """The track of a clip whose frames were all encoded: parameter sets stand in the index alone."""
    sets = nal_units.PARAMETER_SETS[codec]
    samples = []
    for each in piece:
        nals = nal_units.undecorated(codec, nal_units.split(each.data, None))
        kept = [nal for nal in nals if nal_units.nal_type(codec, nal) not in sets]
        samples.append(Sample(av.Packet(nal_units.join(kept, None)), each.pts - start_pts, each.key))
    # The first frame, opened as a video of its own, describes the stream to the muxer. The stream keeps it open.
    template = av.open(io.BytesIO(piece[0].data), "r", format=codec).streams.video[0]
    extradata = nal_units.join(nal_units.parameter_sets(codec, piece[0].data), None)
    tag = "hvc1" if codec == "hevc" else "avc1"
    return VideoTrack(template, samples, time_base, end_pts - start_pts, Fraction(1), extradata, tag)


def write_mp4(video: VideoTrack, sound: Sound | None) -> bytes:
    """A complete mp4. Deterministic: no times, no versions, no names."""
    buffer = io.BytesIO()
    with _new_mp4(buffer, video.time_base, has_audio=sound is not None) as out:
        stream = _video_stream(out, video)
        tracks: list[Iterator[tuple[float, av.Packet]]] = [_timed(video, stream)]
        if sound is not None:
            tracks.append(sound_packets(out, sound))
        out.start_encoding()
        for _, packet in heapq.merge(*tracks, key=lambda timed: timed[0]):
            out.mux_one(packet)
    return index_first(buffer.getvalue())


def _filtered(data: bytes, time_base: Fraction, description: str, size: tuple[int, int] | None = None) -> bytes:
    """A clip with its video packets passed through a bitstream filter. `size`: of its frames, if that changes it."""
    buffer = io.BytesIO()
    with av.open(io.BytesIO(data), "r") as clip, _new_mp4(buffer, time_base, has_audio=bool(clip.streams.audio)) as out:
        streams = [out.add_stream_from_template(each, opaque=True) for each in clip.streams]
        video = clip.streams.video[0]
        changing = BitStreamFilterContext(description, video, streams[video.index])
        if size is not None:
            context = out.streams.video[0].codec_context
            (context.width, context.height), context.codec_tag = size, video.codec_context.codec_tag
        for packet in (each for each in clip.demux() if each.size):
            index, unit = packet.stream_index, packet.time_base
            for each in changing.filter(packet) if index == video.index else [packet]:
                each.stream, each.time_base = streams[index], unit
                out.mux_one(each)
    return index_first(buffer.getvalue())


def _new_mp4(buffer: io.BytesIO, time_base: Fraction, *, has_audio: bool) -> OutputContainer:
    scale = time_base.denominator
    # Decoders end the audio where its edit list says, which is rounded down to the movie's unit of time.
    movie_scale = scale * math.ceil(_AUDIO_HZ / scale) if has_audio else max(1000, scale)
    options = {"fflags": "+bitexact", "movie_timescale": str(movie_scale), "video_track_timescale": str(scale)}
    return av.open(buffer, "w", format="mp4", options=options)


def _video_stream(out: OutputContainer, video: VideoTrack) -> VideoStream:
    stream = out.add_stream_from_template(video.template, opaque=True)
    assert isinstance(stream, VideoStream)
    stream.time_base = Fraction(1, video.time_base.denominator)
    context = stream.codec_context
    context.sample_aspect_ratio = video.sample_aspect_ratio
    if video.extradata is not None:
        context.extradata = video.extradata
    if video.color is not None:
        video.color.tag(context)
    if video.tag is not None:
        context.codec_tag = video.tag
    if video.display_matrix is not None:
        stream.set_display_matrix(video.display_matrix)
    return stream


def decoding_times(pts: np.ndarray, shown_for: np.ndarray) -> np.ndarray:
    """Decoding times for packets with these presentation times and durations: increasing, and never after them.

    An MP4 stores no durations, and loaders take the step to the next decoding time for one. So that step must be the
    packet's own duration, also where frames are reordered at a variable rate.
    """
    steps = np.cumsum(shown_for) - shown_for
    return np.asarray(steps - (steps - pts).max())


def _timed(video: VideoTrack, stream: VideoStream) -> Iterator[tuple[float, av.Packet]]:
    """(seconds, packet) in decoding order. A unit of the track is 1/denominator, so pts are scaled by the numerator."""
    base = video.time_base
    pts = np.array([sample.pts for sample in video.samples], dtype=np.int64) * base.numerator
    edges = np.append(np.sort(pts), video.end_pts * base.numerator)
    shown_for = edges[np.searchsorted(edges, pts) + 1] - pts
    dts = decoding_times(pts, shown_for)
    unit = Fraction(1, base.denominator)
    for sample, at, decoded, duration in zip(
        video.samples, pts.tolist(), dts.tolist(), shown_for.tolist(), strict=True
    ):
        packet = sample.packet
        packet.stream = stream
        packet.time_base = unit
        packet.pts, packet.dts, packet.duration = at, decoded, duration
        packet.is_keyframe = sample.key
        yield decoded / base.denominator, packet


def sound_packets(out: OutputContainer, sound: Sound) -> Iterator[tuple[float, av.Packet]]:
    """(seconds, packet) of the sound, copied or encoded here."""
    if sound.template is not None:
        stream = out.add_stream_from_template(sound.template, opaque=True)
        return _copied(sound, stream)
    stream = out.add_stream("aac", rate=sound.sample_rate, layout=sound.layout, options={"aac_coder": "fast"})
    assert isinstance(stream, AudioStream)
    stream.bit_rate = 64_000 * max(1, stream.layout.nb_channels)
    stream.time_base = Fraction(1, sound.sample_rate)
    return _encoded(sound, stream)


def _copied(sound: Sound, stream: AudioStream) -> Iterator[tuple[float, av.Packet]]:
    for packet, at in sound.packets:
        assert packet.time_base is not None
        packet.stream = stream
        packet.pts = packet.dts = at
        yield at * float(packet.time_base), packet


def _encoded(sound: Sound, stream: AudioStream) -> Iterator[tuple[float, av.Packet]]:
    for frame in [*sound.frames, None]:
        for packet in stream.encode(frame):
            yield float((packet.dts or 0) * packet.time_base), packet


def index_first(data: bytes) -> bytes:
    """The same mp4 with `moov` before `mdat`, so that playing needs no jump to the end."""
    order = [box for box in boxes(data, 0, len(data)) if box.kind != b"free"]
    order.sort(key=lambda box: (b"ftyp", b"moov", b"mdat").index(box.kind))
    moved_to = sum(box.end - box.start for box in order if box.kind != b"mdat")
    media = next(box.start for box in order if box.kind == b"mdat")
    out = []
    for box in order:
        part = bytearray(data[box.start : box.end])
        if box.kind == b"moov":
            _shift_chunks(part, 8, len(part), moved_to - media)
        out.append(bytes(part))
    return b"".join(out)


def _shift_chunks(moov: bytearray, at: int, end: int, by: int) -> None:
    """Add `by` to every chunk offset."""
    for kind, start, content, its_end in list(boxes(moov, at, end)):
        if kind in (b"trak", b"mdia", b"minf", b"stbl"):
            _shift_chunks(moov, content, its_end, by)
        elif kind in (b"stco", b"co64"):
            count = struct.unpack_from(">I", moov, start + 12)[0]
            form = f">{count}{'I' if kind == b'stco' else 'Q'}"
            offsets = struct.unpack_from(form, moov, start + 16)
            struct.pack_into(form, moov, start + 16, *(offset + by for offset in offsets))
