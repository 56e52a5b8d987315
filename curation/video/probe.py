"""What a film is, read from its headers and packets without decoding a frame, unless its times are suspect.

Everything downstream speaks in presentation timestamps (pts) of the video stream; a frame's number is its rank
in presentation order, counted from 0. `probe` demuxes the whole file once (about 1000 times real time).
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from fractions import Fraction
from pathlib import Path

import av
import numpy as np
from av.audio.stream import AudioStream
from av.stream import Stream
from av.video.codeccontext import VideoCodecContext
from av.video.frame import VideoFrame
from av.video.stream import VideoStream

from curation.errors import CannotDecode
from curation.plural import plural
from curation.video._audio_tracks import audio_info, choose_audio
from curation.video._container import stated_about
from curation.video._format import Format, FormatChanges, check_supported, first_frame, with_extradata
from curation.video.bitstream.headers import Keyframes
from curation.video.bitstream.order import OrderCheck, corrected_times, retimed
from curation.video.bitstream.packed import unpacked
from curation.video.bitstream.references import BFrameReferences, after_losses, may_have_fields, with_paired_fields
from curation.video.color import Color
from curation.video.crop import usable_crop, with_left_margin
from curation.video.info import Note, VideoInfo, _in_format
from curation.video.not_flat import layout_of_tags, projection_of_tags, refuse_dolby_vision
from curation.video.opening import open_video
from curation.video.orientation import is_mirrored, quarter_turns
from curation.video.rational import as_fraction
from curation.video.timeline import FrameTimes, continued, find_rate, is_gap, usual_step

_UNTIMED_SHARE = 0.1  # of frames without a time, which are left out: more are not passed over in silence
_KEPT_BYTES = 64 << 20  # files up to this size are kept in memory while they are worked on
_VP8_SHOWN = 0x10  # of a packet's first byte (RFC 6386, 9.1): else it is only there to predict others from
_REORDERED = 8  # frames by which a damaged packet may be shown from the gap that it is stored beside
_SAME_RATE = 0.005  # a header's rate that is so near to the exact one is only rounded
_ENTRIES = 3  # key frames tried for the film's rotation: the first may be damaged


def packets_of(
    container: av.container.InputContainer, *streams: Stream, times: np.ndarray | None = None
) -> Iterator[av.Packet]:
    """The packets of these streams, and at the end an empty one for each. The film's own stream comes first.

    Empty ones in between are left out: with them Theora shows a frame for longer, and a decoder takes them for the end.

    Where the clock restarts, the later times are shifted to follow the earlier ones.
    `times`: `VideoInfo.corrected_times`, which fit only a file that is read from its start.

    Raises:
        av.error.FFmpegError: the file breaks off.
    """
    return retimed(_continued_packets(container, streams, []), streams[0].index, times)


def _continued_packets(
    container: av.container.InputContainer, streams: Sequence[Stream], restarts: list[int]
) -> Iterator[av.Packet]:
    packets = (each for each in unpacked(container.demux(*streams), streams) if each.size or each.dts is None)
    frames = with_paired_fields(packets, streams[0])
    yield from continued(with_extradata(frames, streams[0].index), streams[0], restarts)


def probe(path: str | Path, *, audio_track: int | str = "auto", stored: bool = False) -> VideoInfo:
    """Read a film's header and packet index, and choose its audio track.

    Args:
        audio_track: `auto`, a track's number from 1, or a language code.
        stored: the file is a dataset's clip, and is taken as it is. An older one may have its source's crop tag, which
            the sizes and rectangles in its row do not allow for, or its source's rounded times.

    Raises:
        CannotDecode: see `open_video`; also when it is encrypted, no packet carries a usable timestamp, the size is
            zero, or its colors cannot be converted.
    """
    source_track = None if stored else audio_track
    info, order = _indexed(path, None, source_track)
    if not order.suspect:
        return info
    container, stream = open_video(path, index=info.stream)
    with container:
        times = corrected_times(stream.codec_context, packets_of(container, stream), only_dts=info.container == "avi")
    return info if times is None else _indexed(path, times, source_track)[0]


def _indexed(path: str | Path, times: np.ndarray | None, audio_track: int | str | None) -> tuple[VideoInfo, OrderCheck]:
    """`probe` with these corrected times, and what is known about the order of its packets.

    `audio_track` is None for a stored clip.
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
        is_h264 = context.codec.canonical_name == "h264"
        scan = _PacketScan(str(path), context, keep=(container.size or 0) <= _KEPT_BYTES)
        pts, sizes, keys, durations, is_b = scan.read(container, stream, times)
        entries, untimed, damaged, references = scan.entries, scan.untimed, scan.damaged, scan.references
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
                f"{path}: {untimed} of its {plural(len(pts) + untimed, 'frame does', 'frames do')} not say when they "
                "are shown; "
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
        is_doubled = len(pts) > 1 and round(nominal * usual_step(pts) * stream.time_base) == 2
        if is_doubled and times is not None:
            nominal, durations = nominal / 2, durations * 2  # copied into AVI, every other chunk is empty
        elif is_doubled and may_have_fields(context):
            nominal /= 2  # the header counts fields
        last = int(durations[-1]) or (
            int(np.median(np.diff(pts))) if len(pts) > 1 else round(1 / nominal / stream.time_base)
        )
        if audio_track is None and stream.duration and stream.frames == len(pts):
            last = stream.duration - int(pts[-1] - pts[0])  # behind B-frames, its packet does not say that it is held
        pixel_format = context.format
        pixels, size = pixel_format.name if pixel_format else "", (context.width, context.height)
        first = first_frame(context, entries)  # PyAV exposes the display matrix on frames only
        rotation, flipped = (0, False) if first is None else (-90 * quarter_turns(first) % 360, is_mirrored(first))
        audio, tags = first_audio_stream(container), {**container.metadata, **stream.metadata}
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
            sample_aspect_ratio=as_fraction(aspect),
            color_range={1: "tv", 2: "pc"}.get(int(context.color_range or 0), "unspecified"),
            color_space=str(int(context.colorspace or 2)),
            time_base=as_fraction(stream.time_base),
            nominal_rate=nominal,
            pts=pts,
            packet_size=sizes,
            keyframe=keys,
            decode_rank=rank,
            end_pts=int(pts[-1]) + max(1, last),
            audio=None if audio is None else audio_info(audio),
            stream=stream.index,
            field_order=int(context.field_order),
            restarts=bool(scan.restarts),
            packets=scan.kept,
            decoder_options=_x264_options(path, stream.index) if is_h264 and "4:4:4" in str(context.profile) else {},
            color=(stated if first is None else Color.of(first).over(stated)).assumed(*size, pixels),
            clock_restarts=tuple(at for at in np.searchsorted(pts, scan.restarts).tolist() if at < len(pts)),
            side_alpha=any(key.lower() == "alpha_mode" and value == "1" for key, value in stream.metadata.items()),
            corrected_times=times,
            recovery_points=tuple((a, b) for a, b in np.searchsorted(pts, scan.keyframes.recovery_points).tolist()),
            stereo=scan.keyframes.stereo or layout_of_tags(first, tags),
            projection=scan.keyframes.projection or projection_of_tags(tags),
        )
        if is_h264 and not keys[info.breaks].all():
            again, same = open_video(path, index=stream.index)
            with again:
                damaged += after_losses(packets_of(again, same, times=times), same.codec_context.extradata)
        if damaged:
            near = np.searchsorted(pts, damaged)
            lost = (frame for frame in info.breaks if np.abs(near - frame).min() <= _REORDERED)
            info = replace(info, dropouts=tuple(lost))
        if scan.changes.runs:
            info = _with_formats(info, scan.changes.runs, stated)
        # A decoder that skips the frame which ends a refresh would wait for it.
        if references and references.optional and not is_b[info.anchors].any() and not info.recovery_points:
            info = replace(info, b_frames_optional=True, references_kept=references.kept)
        if audio_track is not None:
            info = _with_exact_rate(_as_played(info, container, stream, first, audio_track))
        return info, scan.order


def _with_exact_rate(info: VideoInfo) -> VideoInfo:
    rate = find_rate(FrameTimes(np.append(info.pts, info.end_pts), info.time_base), info.nominal_rate)
    if rate and abs(info.nominal_rate / rate - 1) < _SAME_RATE:
        return replace(info, exact_rate=rate, nominal_rate=rate)
    return replace(info, exact_rate=rate)


def _as_played(
    info: VideoInfo,
    container: av.container.InputContainer,
    stream: VideoStream,
    first: VideoFrame | None,
    audio_track: int | str,
) -> VideoInfo:
    """With the container's crop and projection, and with the audio that belongs to the video stream."""
    stated = stated_about(info.path, container, stream.index)
    refuse_dolby_vision(info.path, stated.dolby_vision, stream.codec_context.codec_tag, first)
    audio, note = choose_audio(info.path, container, stream.index, info.footage_s, audio_track)
    info = replace(info, audio=audio, projection=stated.projection or info.projection, notes=(note,) if note else ())
    info = replace(info, delay_s=_delay_s(container, stream))
    # To keep its rows aligned in memory, libav leaves a part of the bitstream's left margin in the frame.
    uncropped_px = max(0, first.width - info.width) if first and info.width == stream.codec_context.width else 0
    decoded = info.width + uncropped_px, info.height
    crop = usable_crop(with_left_margin(stated.crop, uncropped_px), *decoded)
    if crop is None or info.format_runs:  # a crop fits only one size
        return info
    width, height = crop.size_inside(*decoded)
    said = f"its header crops {decoded[0]}x{decoded[1]} to {width}x{height}, so its clips are re-encoded"
    return replace(info, crop=crop, width=width, height=height, notes=(*info.notes, Note("container_crop", said)))


def _delay_s(container: av.container.InputContainer, stream: VideoStream) -> float:
    if stream.start_time is None or not stream.time_base or container.start_time is None:
        return 0.0
    return max(0.0, float(stream.start_time * stream.time_base) - container.start_time / av.time_base)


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


def _x264_options(path: str | Path, index: int) -> dict[str, str]:
    """Before build 151, x264's 4:4:4 and lossless streams broke the standard. FFmpeg allows for that if it knows the
    build, which only the first packet states (an edit list may hide that one)."""
    container, stream = open_video(path, index=index)
    with container:
        found = re.search(rb"x264 - core (\d+)", bytes(next(packets_of(container, stream))))
    return {"x264_build": found[1].decode()} if found and int(found[1]) < 151 else {}


class _PacketScan:
    """One pass over the packets of a video stream, and all that follows them."""

    def __init__(self, path: str, context: VideoCodecContext, *, keep: bool) -> None:
        self.changes, self.order, self.keyframes = FormatChanges(path, context), OrderCheck(context), Keyframes(context)
        self.references = BFrameReferences(context.extradata) if context.codec.canonical_name == "h264" else None
        self.kept: list[av.Packet] | None = [] if keep else None  # all packets
        self.entries: list[av.Packet] = []  # the first that are flagged as keyframes
        self.restarts: list[int] = []  # times at which the clock restarts
        self.damaged: list[int] = []  # times of packets that the demuxer marks as damaged
        self.untimed = 0  # packets without a timestamp
        self._is_vp8 = context.name == "vp8"
        self._rows: list[tuple[int, int, bool, int, bool]] = []
        self._whole = 0  # rows up to the last undamaged packet: a file that was cut off ends in part of one

    def read(
        self, container: av.container.InputContainer, stream: VideoStream, times: np.ndarray | None
    ) -> tuple[np.ndarray, np.ndarray, np.ndarray, np.ndarray, np.ndarray]:
        """Timestamps, sizes, key flags, durations and whether they hold B-frames, of the packets in file order."""
        # A broken tail: what was read before it stands; decoding reports where it stops.
        with suppress(av.error.FFmpegError):
            for packet in retimed(_continued_packets(container, [stream], self.restarts), stream.index, times):
                if self.kept is not None:
                    self.kept.append(packet)
                if packet.size and not (self._is_vp8 and not memoryview(packet)[0] & _VP8_SHOWN):
                    self._see(packet)
        pts, sizes, keys, durations, is_b = np.array(self._rows[: self._whole], dtype=np.int64).reshape(-1, 5).T
        return pts, sizes, keys.astype(bool), durations, is_b.astype(bool)

    def _see(self, packet: av.Packet) -> None:
        at = packet.pts if packet.pts is not None else packet.dts
        is_key = at is not None and self.keyframes.see(packet, at)  # a refresh may start behind an edit list
        if packet.is_discard:
            return
        is_b = False
        if self.references is not None and self.references.optional:
            is_b = self.references.see(bytes(packet))
        if packet.is_keyframe:
            if self.references is not None and packet.has_sidedata("new_extradata"):
                self.references.optional = False  # other parameter sets, unseen
            if len(self.entries) < _ENTRIES:
                self.entries.append(packet)
        if at is None:
            self.untimed += 1
            return
        self._rows.append((at, packet.size, is_key, packet.duration or 0, is_b))
        self.order.see(packet, at)
        if packet.is_corrupt:
            self.damaged.append(at)
        else:
            self._whole = len(self._rows)
        if packet.is_keyframe:
            self.changes.see(packet, at)


def _nominal_rate(stream: VideoStream, pts: np.ndarray) -> Fraction:
    """Frames per second by the header, unless its frames follow each other otherwise: it may name the clock's rate."""
    said = [as_fraction(each) for each in (stream.average_rate, stream.guessed_rate) if each]
    if len(pts) < 3:
        return said[0] if said else Fraction(25)
    time_base = as_fraction(stream.time_base)
    usual = int(np.median(np.diff(pts))) * time_base
    mean = Fraction(int(pts[-1] - pts[0]), len(pts) - 1) * time_base
    steps = np.diff(pts)
    gaps = is_gap(steps, usual_step(pts), time_base)
    if gaps.any():  # the header's average counts them
        mean = Fraction(int(steps[~gaps].sum()), int((~gaps).sum())) * time_base
        return next((rate for rate in said if abs(rate * mean - 1) < 0.01), (1 / mean).limit_denominator(1001))
    fitting = [rate for rate in said if any(Fraction(1, 2) <= rate * step <= 2 for step in (usual, mean))]
    return fitting[0] if fitting else 1 / usual


def first_audio_stream(container: av.container.InputContainer) -> AudioStream | None:
    """Of the audio streams that can be decoded, the default one, else the first."""
    usable = [each for each in container.streams.audio if each.codec_context and each.codec_context.sample_rate]
    return min(usable, key=lambda each: not each.disposition & av.stream.Disposition.default, default=None)


def open_again(info: VideoInfo) -> tuple[av.container.InputContainer, VideoStream]:
    """`open_video` for the packets of a probed video. It decodes no frame where the header is enough to read them."""
    header_suffices = info.container.startswith("mov") and info.corrected_times is None  # else it hides B-frames
    return open_video(info.path, known=header_suffices, index=info.stream)


def open_with_audio(info: VideoInfo) -> tuple[av.container.InputContainer, VideoStream, AudioStream | None]:
    """`open_video`, and the audio stream that `probe` has chosen."""
    audio = info.audio
    container, video = open_video(info.path, index=info.stream, probe_bytes=audio.probe_bytes if audio else 0)
    if audio is None:
        return container, video, None
    if audio.stream is None:
        return container, video, first_audio_stream(container)
    return container, video, next((each for each in container.streams.audio if each.index == audio.stream), None)
