"""The size, pixel format and color of a video's frames, and where they change within a file.

A key frame's header is compared as bytes, and decoded only if it is new. Video that does not change costs no decoding.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

import av
from av.video.codeccontext import VideoCodecContext
from av.video.frame import VideoFrame

from curation.errors import CannotDecode
from curation.video.bitstream import nal_units
from curation.video.color import UNSUPPORTED_MATRICES, Color
from curation.video.rational import as_fraction

MAX_PIXELS, MAX_SIDE_PX = 8192 * 8192, 16384
DECODER_LIMIT = {"max_pixels": str(MAX_PIXELS + 128 * MAX_SIDE_PX)}  # decoders count the padding of rows
_FIXED_HEADERS = {"vp8": slice(6, 10), "vp9": slice(0, 9), "png": slice(16, 26), "prores": slice(16, 27)}
_SMALL_CODECS = ("flv1", "h263", "vp6f")  # their key frames are few and small enough to decode them all
_MPEG_HEADERS = {
    **dict.fromkeys(("mpeg1video", "mpeg2video"), re.compile(rb"\x00\x00\x01\xb3.{4}", re.DOTALL)),
    "mpeg4": re.compile(rb"\x00\x00\x01[\x20-\x2f].*?\x00\x00\x01", re.DOTALL),
}
_HEADER_BYTES = 4096
_AV1_SEQUENCE_HEADER = 1
_JPEG_FRAME_HEADERS = (0xC0, 0xC1, 0xC2)


@dataclass(frozen=True)
class Format:
    """What all frames of a clip must have in common."""

    width: int
    height: int
    sample_aspect_ratio: Fraction | None
    pixel_format: str
    color: Color
    rate: Fraction | None  # as the bitstream states it
    extradata: bytes | None


def check_supported(path: str, width: int, height: int, color: Color) -> None:
    """Raises CannotDecode for frames above the size limit, or of a color encoding that would come out wrong."""
    if width * height > MAX_PIXELS or max(width, height) > MAX_SIDE_PX:
        raise CannotDecode(
            "frame_too_large",
            f"{path}: frames of {width}x{height} exceed the limit of 8192x8192 pixels in area and {MAX_SIDE_PX} per "
            "side; scale it down first: ffmpeg -i FILE -vf scale=3840:-2 NEW.mp4",
        )
    if color.colorspace in UNSUPPORTED_MATRICES:
        raise CannotDecode(
            "unsupported_color",
            f"{path}: its colors are coded as {UNSUPPORTED_MATRICES[color.colorspace]}; convert it to YCbCr first",
        )


def first_frame(context: VideoCodecContext, key_frames: Iterable[av.Packet]) -> VideoFrame | None:
    """The first of these packets that can be decoded alone, without deblocking; of a recovery point, in part."""
    context.thread_count = 1  # more would take longer to start than one frame takes
    context.options = {**context.options, **DECODER_LIMIT, "skip_loop_filter": "all", "flags2": "+showall"}
    for packet in key_frames:
        with suppress(av.error.FFmpegError, ValueError):
            for frame in [*context.decode(packet), *context.decode(None)]:
                return frame
        context.flush_buffers()
    return None


def with_extradata(packets: Iterable[av.Packet], video_index: int) -> Iterator[av.Packet]:
    """MP4 and FLV announce new parameter sets once. Repeat them on later key frames, so decoding can start there."""
    latest = None
    for packet in packets:
        if packet.size and packet.stream_index == video_index:
            if packet.has_sidedata("new_extradata"):
                latest = packet.get_sidedata("new_extradata")
            elif latest is not None and packet.is_keyframe:
                packet.set_sidedata(latest)
        yield packet


class FormatChanges:
    """Follows the key frames of one stream, in decoding order."""

    def __init__(self, path: str, context: VideoCodecContext) -> None:
        self._path, self._decoder, self._codec = path, context.name, context.codec.canonical_name
        self._extradata = context.extradata
        self._first: av.Packet | None = None  # decoded only if another header follows
        self._header: tuple[bytes, bytes | None] | None = None
        self._known: dict[tuple[bytes, bytes | None], Format | None] = {}
        self._runs: list[tuple[int, Format]] = []

    @property
    def runs(self) -> list[tuple[int, Format]]:
        """(pts of its key frame, or 0 for the first; format) of each run of frames; none if there is only one."""
        return self._runs if len(self._runs) > 1 else []

    def see(self, packet: av.Packet, pts: int) -> None:
        """Take note of the next key frame. Raises CannotDecode as `check_supported` does."""
        if packet.has_sidedata("new_extradata"):
            self._extradata = bytes(packet.get_sidedata("new_extradata"))
        found = _header(self._codec, memoryview(packet), self._extradata)
        if self._header is None:
            self._first, self._header = packet, (found, self._extradata)
        header = (found or self._header[0], self._extradata)
        if header == self._header:
            return
        if self._first is not None:
            self._add(0, self._header, self._first)
        self._first, self._header = None, header
        self._add(pts, header, packet)

    def _add(self, pts: int, header: tuple[bytes, bytes | None], packet: av.Packet) -> None:
        if self._known.get(header) is None:
            self._known[header] = self._decoded(packet, header[1])
        found = self._known[header]
        if found is not None and (not self._runs or found != self._runs[-1][1]):
            self._runs.append((pts, found))

    def _decoded(self, packet: av.Packet, extradata: bytes | None) -> Format | None:
        """None if the packet is damaged. A decoder of its own: a used one keeps the tags that a header leaves out."""
        context: Any = av.CodecContext.create(self._decoder, "r")
        context.extradata = extradata
        frame = first_frame(context, [packet])
        if frame is None or frame.is_corrupt:
            if not packet.is_corrupt and frame is None:
                check_supported(self._path, context.width, context.height, Color())
            return None
        check_supported(self._path, frame.width, frame.height, Color.of(frame))
        aspect, rate = as_fraction(context.sample_aspect_ratio) or None, as_fraction(context.framerate) or None
        return Format(frame.width, frame.height, aspect, frame.format.name, Color.of(frame), rate, extradata)


def _header(codec: str, packet: memoryview, extradata: bytes | None) -> bytes:
    """The bytes of a key frame that state its format; empty if it has none, or the codec is not known here."""
    head = bytes(packet[:_HEADER_BYTES])
    with suppress(ValueError, IndexError):  # damage
        if codec in nal_units.PARAMETER_SETS:
            kind = nal_units.H264_SPS if codec == "h264" else nal_units.HEVC_SPS
            nals = nal_units.split(head, nal_units.length_size(codec, extradata))
            return b"".join(nal for nal in nals if nal_units.nal_type(codec, nal) == kind)
        if codec in _FIXED_HEADERS:
            return head[_FIXED_HEADERS[codec]]
        if codec in _MPEG_HEADERS:
            return found[0] if (found := _MPEG_HEADERS[codec].search(head)) else b""
        if codec == "av1":
            return _av1_header(head)
        if codec == "mjpeg":
            return _jpeg_header(packet)
    return head[:16] if codec in _SMALL_CODECS else b""


def _av1_header(head: bytes) -> bytes:
    """The sequence header OBU (AV1 specification, 5.3). Those that may precede it are shorter than 128 bytes."""
    at = 0
    while True:
        kind, start = head[at] >> 3 & 15, at + 2 + (head[at] >> 2 & 1)
        at = start + head[start - 1]
        if kind == _AV1_SEQUENCE_HEADER:
            return head[start:at]
        if head[start - 1] >= 128:
            return b""


def _jpeg_header(image: memoryview) -> bytes:
    """The frame header (ITU-T T.81, B.2.2). Segments are followed, not searched: EXIF may hold a thumbnail's."""
    at = 2
    while image[at] == 0xFF:
        end = at + 2 + int.from_bytes(image[at + 2 : at + 4], "big")
        if image[at + 1] in _JPEG_FRAME_HEADERS:
            return bytes(image[at:end])
        at = end
    return b""
