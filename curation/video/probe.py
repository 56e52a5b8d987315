"""What a film is, read from its headers and packets without decoding a frame.

Everything downstream speaks in presentation timestamps (pts) of the video stream; a frame's number is its rank
in presentation order, counted from 0. `probe` demuxes the whole file once (about 1000 times real time).
"""

import bisect
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from fractions import Fraction
from functools import cached_property
from pathlib import Path
from typing import Any

import av
import numpy as np
from av.audio.stream import AudioStream
from av.stream import Stream
from av.video.format import VideoFormat
from av.video.frame import VideoFrame
from av.video.stream import VideoStream

from curation.errors import CannotDecode
from curation.video._format import DECODER_LIMIT, Format, FormatChanges, check_supported, first_frame, with_extradata
from curation.video._lost_frames import after_losses
from curation.video.color import Color
from curation.video.packed import unpacked
from curation.video.references import BFrameReferences
from curation.video.timeline import continued, is_gap, usual_step

_FORMATS = (
    "mov mp4 matroska webm avi flv live_flv asf mpeg mpegts mpegvideo ogg mxf gxf nut dv wtv rm swf nsv nuv pva lxf "
    "mtv dhav ty r3d cine vivo kux moflex bink smk flic roq gif apng yuv4mpegpipe ivf obu av1 h261 h263 h264 hevc vvc "
    "evc m4v vc1 vc1test dirac dnxhd cavsvideo avs2 avs3 mjpeg mpjpeg apv "
    "mp3 wav w64 flac aac ac3 eac3 dts truehd aiff au amr caf ape"
).replace(" ", ",")
"""Kinds of files that are opened, by libav's names: those that hold all that they show. A playlist (hls, concat, dash)
names other files, which no input policy has seen."""
_HEADER_ONLY = {"skip_frame": "all", "analyzeduration": "1"}
_PLAYLISTS = (b"#EXTM3U", b"ffconcat version", b"<MPD", b"<CompositionPlaylist")  # near a playlist's beginning
_UNTIMED_SHARE = 0.1  # of frames without a time, which are left out: more are not passed over in silence
_KEPT_BYTES = 64 << 20  # files up to this size are kept in memory while they are worked on
_VP8_SHOWN = 0x10  # of a packet's first byte (RFC 6386, 9.1): else it is only there to predict others from
_REORDERED = 8  # frames by which a damaged packet may be shown from the gap that it is stored beside
_ENTRIES = 3  # key frames tried for the film's rotation: the first may be damaged


@dataclass(frozen=True)
class AudioInfo:
    """The audio stream that players choose."""

    codec: str
    sample_rate: int  # Hz
    channels: int
    start_s: float
    duration_s: float


@dataclass(frozen=True, eq=False)
class VideoInfo:
    """One film's video stream. Arrays have one entry per frame, in presentation order."""

    path: str
    container: str
    codec: str
    profile: str
    pixel_format: str
    bit_depth: int
    width: int  # stored pixels, before rotation and aspect correction
    height: int
    rotation: int  # degrees clockwise that show the film upright, after `flipped`: 0, 90, 180 or 270
    sample_aspect_ratio: Fraction
    color_range: str  # "tv", "pc" or "unspecified"
    color_space: str
    time_base: Fraction  # seconds per pts unit
    nominal_rate: Fraction  # frames per second
    pts: np.ndarray  # int64, strictly increasing
    packet_size: np.ndarray  # int64, bytes of the packet that carries the frame
    keyframe: np.ndarray  # bool: the packet is flagged as a random-access point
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

    @property
    def frames(self) -> int:
        return len(self.pts)

    @cached_property
    def times_s(self) -> np.ndarray:
        """Display time of each frame in seconds from the first frame (float64)."""
        return (self.pts - self.pts[0]) * float(self.time_base)

    @property
    def duration_s(self) -> float:
        return float((self.end_pts - int(self.pts[0])) * self.time_base)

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
    def _by_format(self) -> "dict[Format, VideoInfo]":
        return {
            each: self if each == self.format_runs[0][1] else _in_format(self, each) for _, each in self.format_runs
        }

    def at_frame(self, frame: int) -> "VideoInfo":
        """The same video, described by the format of this frame."""
        run = bisect.bisect_right(self.format_runs, frame, key=lambda each: each[0])
        return self._by_format[self.format_runs[run - 1][1]] if run else self

    @cached_property
    def anchors(self) -> np.ndarray:
        """Numbers, increasing, of the frames before which no frame is decoded that is shown later: I- and P-frames."""
        order = np.argsort(self.decode_rank)
        return np.sort(order[order == np.maximum.accumulate(order)])

    @cached_property
    def leads(self) -> np.ndarray:
        """Bool per frame: after it frames are decoded that are shown before it (the key frame of an open GOP)."""
        latest = np.maximum.accumulate(self.decode_rank)
        return np.append(False, latest[:-1]) > self.decode_rank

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

    @property
    def start_s(self) -> float:
        """The first frame's time in the container's clock, in seconds."""
        return float(int(self.pts[0]) * self.time_base)

    @cached_property
    def is_vfr(self) -> bool:
        """Whether frame durations differ by more than the rounding of the time base."""
        if self.frames < 3:
            return False
        steps = np.diff(self.pts)
        return bool(steps.max() - steps.min() > max(1.0, 0.02 * float(np.median(steps))))


def open_video(
    path: str | Path, *, known: bool = False, index: int | None = None
) -> tuple[av.container.InputContainer, VideoStream]:
    """Open a local film and its video stream; of several the one that ffplay shows, and never a cover picture.

    Args:
        index: of the stream, where it was chosen before: `VideoInfo.stream`.
        known: nothing but the header is read, which must list the streams (mp4). Else libav decodes a frame to learn
            the pixel format, which takes as long as all the rest.

    Raises:
        CannotDecode: missing, unreadable, empty, a playlist, not a film, or without a video stream.
    """
    file = Path(path)
    try:
        if file.stat().st_size == 0:
            raise CannotDecode("zero_bytes", f"{path}: the file is empty")
        with file.open("rb") as opened:
            head = opened.read(1024)
        container = av.open(
            os.path.abspath(path),  # else libav takes what is before a colon for a protocol
            options={"format_whitelist": _FORMATS} | (_HEADER_ONLY if known else DECODER_LIMIT),
            metadata_errors="ignore",
        )
    except FileNotFoundError as error:
        raise CannotDecode("missing", f"{path}: no such file") from error
    except PermissionError as error:
        raise CannotDecode("unreadable", f"{path}: permission denied") from error
    except IsADirectoryError as error:
        raise CannotDecode("not_a_file", f"{path}: is a folder") from error
    except (av.error.FFmpegError, OSError) as error:
        if any(mark in head for mark in _PLAYLISTS):
            raise CannotDecode("playlist", f"{path}: a list of other files; name these instead") from error
        raise CannotDecode("not_a_video", f"{path}: not readable as a video ({error.strerror or error})") from error
    films = film_streams(container)
    if index is not None:
        films = [stream for stream in films if stream.index == index]
    if films:
        best = container.streams.best("video") if len(films) > 1 else None
        return container, next((stream for stream in films if stream is best), films[0])
    container.close()
    raise CannotDecode("no_video_stream", f"{path}: has no video stream")


def film_streams(container: av.container.InputContainer) -> list[VideoStream]:
    """The video streams that are not cover pictures."""
    return [each for each in container.streams.video if not each.disposition & av.stream.Disposition.attached_pic]


class Restarted(av.error.InvalidDataError):
    """No longer raised: `packets_of` reads on where timestamps restart. Kept for programs that catch it."""


def packets_of(container: av.container.InputContainer, *streams: Stream) -> Iterator[av.Packet]:
    """The packets of these streams, and at the end an empty one for each. The film's own stream comes first.

    Empty ones in between are left out: with them Theora shows a frame for longer, and a decoder takes them for the end.

    A transport stream may gain streams halfway, by design or by damage. PyAV (18.1, its issue 692) does not expect it
    and at the very end, after the empty packets, raises an IndexError; which means nothing for the streams asked for.

    Where the clock restarts, the later times are shifted to follow the earlier ones.

    Raises:
        av.error.FFmpegError: the file breaks off.
    """
    return _continued_packets(container, streams, [])


def _continued_packets(
    container: av.container.InputContainer, streams: Sequence[Stream], restarts: list[int]
) -> Iterator[av.Packet]:
    with suppress(IndexError):
        packets = (each for each in unpacked(container.demux(*streams), streams) if each.size or each.dts is None)
        yield from continued(with_extradata(packets, streams[0].index), streams[0], restarts)


def probe(path: str | Path) -> VideoInfo:
    """Read a film's header and packet index.

    Raises:
        CannotDecode: see `open_video`; also when it is encrypted, no packet carries a usable timestamp, or the size is
            zero.
    """
    container, stream = open_video(path)
    with container:
        if stream.codec_context is None:
            raise CannotDecode("unknown_codec", f"{path}: no decoder for its video stream")
        context = stream.codec_context
        if not context.width or not context.height:
            header, described = open_video(path, known=True, index=stream.index)  # the decoder's limit erases it
            with header:
                check_supported(str(path), described.codec_context.width, described.codec_context.height, Color())
            raise CannotDecode("no_dimensions", f"{path}: the video stream has no frame size")
        aspect, stated = stream.sample_aspect_ratio or context.sample_aspect_ratio or Fraction(1), Color.of(context)
        check_supported(str(path), max(context.width, round(context.width * aspect)), context.height, stated)
        changes = FormatChanges(str(path), context)
        is_h264 = context.codec.canonical_name == "h264"
        references = BFrameReferences(context.extradata) if is_h264 else None
        kept: list[av.Packet] | None = [] if container.size <= _KEPT_BYTES else None
        restarts, damaged = list[int](), list[int]()
        pts, sizes, keys, durations, is_b, entries, untimed = _packets(
            container, stream, references, kept, changes, restarts, damaged
        )
        if any(packet.has_sidedata("encryption_info") for packet in entries):
            raise CannotDecode("encrypted", f"{path}: its frames are encrypted, and no key is known")
        if len(pts) == 0 and entries:
            raise CannotDecode(
                "no_timestamps",
                f"{path}: a raw {container.format.name} stream, which does not say when its frames are shown; "
                "put it into a container, for instance with: mkvmerge -o NEW.mkv FILE",
            )
        if untimed > _UNTIMED_SHARE * (len(pts) + untimed):
            raise CannotDecode(
                "no_timestamps",
                f"{path}: {untimed} of its {len(pts) + untimed} frames do not say when they are shown; "
                "re-encode it first: ffmpeg -i VIDEO NEW.mp4",
            )
        if len(pts) == 0:
            raise CannotDecode("no_frames", f"{path}: the video stream holds no frames")
        assert stream.time_base is not None
        order = np.argsort(pts, kind="stable")
        order = order[np.concatenate([[True], np.diff(pts[order]) > 0])]
        rank = np.argsort(np.argsort(order))
        pts, sizes, keys, durations, is_b = pts[order], sizes[order], keys[order], durations[order], is_b[order]
        nominal = _nominal_rate(stream, pts)
        last = int(durations[-1]) or (
            int(np.median(np.diff(pts))) if len(pts) > 1 else round(1 / nominal / stream.time_base)
        )
        pixel_format = context.format
        pixels, size = pixel_format.name if pixel_format else "", (context.width, context.height)
        first = first_frame(context, entries)  # PyAV exposes the display matrix on frames only
        rotation, flipped = (0, False) if first is None else (round(-first.rotation / 90) * 90 % 360, _mirrored(first))
        info = VideoInfo(
            path=str(path),
            container=container.format.name,
            codec=context.codec.canonical_name,
            profile=str(context.profile or ""),
            pixel_format=pixels,
            bit_depth=pixel_format.components[0].bits if pixel_format else 8,
            width=size[0],
            height=size[1],
            rotation=rotation,
            flipped=flipped,
            sample_aspect_ratio=aspect,
            color_range={1: "tv", 2: "pc"}.get(int(context.color_range or 0), "unspecified"),
            color_space=str(int(context.colorspace or 2)),
            time_base=stream.time_base,
            nominal_rate=nominal,
            pts=pts,
            packet_size=sizes,
            keyframe=keys,
            decode_rank=rank,
            end_pts=int(pts[-1]) + max(1, last),
            audio=_audio(container),
            stream=stream.index,
            field_order=int(context.field_order),
            restarts=bool(restarts),
            packets=kept,
            decoder_options=_x264_options(path, stream.index) if is_h264 and "4:4:4" in str(context.profile) else {},
            color=(stated if first is None else Color.of(first).over(stated)).assumed(*size, pixels),
            clock_restarts=tuple(np.searchsorted(pts, restarts).tolist()),
            side_alpha=any(key.lower() == "alpha_mode" and value == "1" for key, value in stream.metadata.items()),
        )
        if is_h264 and not keys[info.breaks].all():
            again, same = open_video(path, index=stream.index)
            with again:
                damaged += after_losses(packets_of(again, same), same.codec_context.extradata)
        if damaged:
            near = np.searchsorted(pts, damaged)
            lost = (frame for frame in info.breaks if np.abs(near - frame).min() <= _REORDERED)
            info = replace(info, dropouts=tuple(lost))
        if changes.runs:
            info = _with_formats(info, changes.runs, stated)
        if references is None or not references.optional or is_b[info.anchors].any():
            return info  # or its timestamps do not tell where B-frames belong, as in AVI
        return replace(info, b_frames_optional=True, references_kept=references.kept)


def _with_formats(info: VideoInfo, runs: list[tuple[int, Format]], stated: Color) -> VideoInfo:
    """`runs`: as `FormatChanges` gives them. The header may describe any of them; the result describes the first.

    The header's color tags and aspect ratio hold for all runs only if no run has its own.
    """
    starts = [0, *np.searchsorted(info.pts, [pts for pts, _ in runs[1:]]).tolist()]
    formats = [each for _, each in runs]
    if all(each.color.color_trc == Color().color_trc for each in formats):
        shared = Color(color_primaries=stated.color_primaries, color_trc=stated.color_trc)
        formats = [replace(each, color=each.color.over(shared)) for each in formats]
    if all(each.sample_aspect_ratio is None for each in formats):
        formats = [replace(each, sample_aspect_ratio=info.sample_aspect_ratio) for each in formats]
    return _in_format(replace(info, format_runs=tuple(zip(starts, formats, strict=True))), formats[0])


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


def _x264_options(path: str | Path, index: int) -> dict[str, str]:
    """Before build 151, x264's 4:4:4 and lossless streams broke the standard. FFmpeg allows for that if it knows the
    build, which only the first packet states (an edit list may hide that one)."""
    container, stream = open_video(path, index=index)
    with container:
        found = re.search(rb"x264 - core (\d+)", bytes(next(packets_of(container, stream))))
    return {"x264_build": found[1].decode()} if found and int(found[1]) < 151 else {}


def _packets(
    container: av.container.InputContainer,
    stream: VideoStream,
    references: BFrameReferences | None,
    kept: list[av.Packet] | None,
    changes: FormatChanges,
    restarts: list[int],
    damaged: list[int],
) -> tuple[np.ndarray, np.ndarray, np.ndarray, np.ndarray, np.ndarray, list[av.Packet], int]:
    """Timestamps, sizes, key flags, durations and whether they hold B-frames, of the stream's packets, in file order;
    its first key frames; and how many packets have no timestamp.

    All packets that come are added to `kept`, if it is a list; the times at which the clock restarts to `restarts`,
    and those of packets that the demuxer marks as damaged to `damaged`.
    """
    rows: list[tuple[int, int, bool, int, bool]] = []
    entries: list[av.Packet] = []
    untimed = 0
    whole = 0  # rows up to the last undamaged packet: a file that was cut off ends in part of one
    vp8 = stream.codec_context is not None and stream.codec_context.name == "vp8"
    try:
        for packet in _continued_packets(container, [stream], restarts):
            if kept is not None:
                kept.append(packet)
            if packet.size == 0 or packet.is_discard or (vp8 and not memoryview(packet)[0] & _VP8_SHOWN):
                continue
            is_b = False
            if references is not None and references.optional:
                is_b = references.see(bytes(packet))
            if packet.is_keyframe:
                if references is not None and packet.has_sidedata("new_extradata"):
                    references.optional = False  # other parameter sets, unseen
                if len(entries) < _ENTRIES:
                    entries.append(packet)
            at = packet.pts if packet.pts is not None else packet.dts
            if at is not None:
                rows.append((at, packet.size, packet.is_keyframe, packet.duration or 0, is_b))
                whole = whole if packet.is_corrupt else len(rows)
                if packet.is_corrupt:
                    damaged.append(at)
                if packet.is_keyframe:
                    changes.see(packet, at)
            else:
                untimed += 1
    except av.error.FFmpegError:
        pass  # a broken tail: what was read before it stands; decoding reports where it stops
    pts, sizes, keys, durations, b_frames = zip(*rows[:whole], strict=True) if whole else ((), (), (), (), ())
    as_int = lambda values: np.array(values, dtype=np.int64)  # noqa: E731
    as_bool = lambda values: np.array(values, dtype=bool)  # noqa: E731
    return as_int(pts), as_int(sizes), as_bool(keys), as_int(durations), as_bool(b_frames), entries, untimed


def _nominal_rate(stream: VideoStream, pts: np.ndarray) -> Fraction:
    """Frames per second by the header, unless its frames follow each other otherwise: it may name the clock's rate."""
    said = [Fraction(each) for each in (stream.average_rate, stream.guessed_rate) if each]
    if len(pts) < 3:
        return said[0] if said else Fraction(25)
    assert stream.time_base is not None
    usual = int(np.median(np.diff(pts))) * stream.time_base
    mean = Fraction(int(pts[-1] - pts[0]), len(pts) - 1) * stream.time_base
    steps = np.diff(pts)
    gaps = is_gap(steps, usual_step(pts), stream.time_base)
    if gaps.any():  # the header's average counts them
        mean = Fraction(int(steps[~gaps].sum()), int((~gaps).sum())) * stream.time_base
        return next((rate for rate in said if abs(rate * mean - 1) < 0.01), (1 / mean).limit_denominator(1001))
    fitting = [rate for rate in said if any(Fraction(1, 2) <= rate * step <= 2 for step in (usual, mean))]
    return fitting[0] if fitting else 1 / usual


def first_audio_stream(container: av.container.InputContainer) -> AudioStream | None:
    """Of the audio streams that can be decoded, the default one, else the first."""
    usable = [each for each in container.streams.audio if each.codec_context and each.codec_context.sample_rate]
    return min(usable, key=lambda each: not each.disposition & av.stream.Disposition.default, default=None)


def _audio(container: av.container.InputContainer) -> AudioInfo | None:
    stream = first_audio_stream(container)
    if stream is None:
        return None
    base = stream.time_base or Fraction(1)
    return AudioInfo(
        codec=stream.codec_context.name,
        sample_rate=stream.codec_context.sample_rate,
        channels=stream.codec_context.channels or 0,
        start_s=float((stream.start_time or 0) * base),
        duration_s=float((stream.duration or 0) * base),
    )


def _mirrored(frame: VideoFrame) -> bool:
    matrix: Any = frame.side_data.get("DISPLAYMATRIX")
    if matrix is None:
        return False
    a, b, _, c, d = (float(each) for each in np.frombuffer(bytes(matrix), dtype=np.int32)[:5])
    return a * d < b * c
