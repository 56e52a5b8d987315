"""H.264 that codes the two fields of a frame as separate pictures (PAFF), as television and camcorders do.

FFmpeg's demuxers often give each field a packet with its own time, and its decoder makes one frame of the two. Here a
packet is a frame, so they are joined.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

import av
from av.stream import Stream
from av.video.codeccontext import VideoCodecContext

from curation.video.bitstream import H264_IDR, H264_SPS, Bits, length_size, nal_type, parameter_sets, split, unescaped
from curation.video.references import _SLICE, _Sps, _sps

_HEADER_BYTES = 16  # more than a slice header takes up to its field's parity


class _Field(NamedTuple):
    frame_num: int
    is_bottom: bool


def with_paired_fields(packets: Iterable[av.Packet], stream: Stream) -> Iterator[av.Packet]:
    """Return the packets with the two fields of each frame of this stream as one. Other streams pass."""
    context = stream.codec_context
    if context is None or context.codec.canonical_name != "h264":
        return iter(packets)
    return _paired(packets, stream.index, _FieldReader(context.extradata))


def may_have_fields(context: VideoCodecContext) -> bool:
    """Return whether a stream's header allows pictures that are fields."""
    return context.codec.canonical_name == "h264" and _FieldReader(context.extradata).expects_fields


class _FieldReader:
    """Follows the sequence parameter sets of a stream, which say whether it may have fields."""

    def __init__(self, extradata: bytes | None) -> None:
        self._length_size: int | None = None
        self._sps: _Sps | None = None
        with suppress(ValueError):
            self._length_size = length_size("h264", extradata)
            self._note(parameter_sets("h264", extradata))

    @property
    def expects_fields(self) -> bool:
        return self._sps is not None and not self._sps.frames_only

    def lone_field(self, packet: av.Packet) -> _Field | None:
        """Return the field that a packet holds, or None if it holds a whole frame, or is damaged."""
        with suppress(ValueError):
            if packet.is_keyframe:
                self._note(split(bytes(packet), self._length_size))
            if self._sps and self.expects_fields:
                nals = split(bytes(packet), self._length_size)
                fields = {_field(nal, self._sps) for nal in nals if nal_type("h264", nal) in (_SLICE, H264_IDR)}
                return fields.pop() if len(fields) == 1 else None
        return None

    def _note(self, nals: Iterable[bytes]) -> None:
        for nal in nals:
            if nal_type("h264", nal) == H264_SPS:
                _, self._sps = _sps(Bits(unescaped(nal[1:])))


def _field(nal: bytes, sps: _Sps) -> _Field | None:
    """Read the start of a slice header (H.264, 7.3.3)."""
    bits = Bits(unescaped(nal[1:_HEADER_BYTES]))
    bits.ue(), bits.ue(), bits.ue()  # first_mb_in_slice, slice_type, pic_parameter_set_id
    bits.u(2 * sps.separate_planes)
    frame_num = bits.u(sps.frame_num_bits)
    return _Field(frame_num, is_bottom=bits.u(1) == 1) if bits.u(1) else None


def _paired(packets: Iterable[av.Packet], index: int, reader: _FieldReader) -> Iterator[av.Packet]:
    first, awaited = None, None
    for packet in packets:
        if packet.size and packet.stream.index != index:
            yield packet
            continue
        field = reader.lone_field(packet) if packet.size else None
        if first is not None and field == awaited:
            yield _joined(first, packet)
            first = None
            continue
        if first is not None:  # its other field is lost
            yield first
            first = None
        if field is None or packet.is_discard:  # a new packet could not be marked as hidden by an edit list
            yield packet
        else:
            first, awaited = packet, field._replace(is_bottom=not field.is_bottom)


def _joined(first: av.Packet, second: av.Packet) -> av.Packet:
    frame = av.Packet(first.size + second.size)  # one made from bytes lacks the padding that decoders read into
    frame.update(bytes(first) + bytes(second))
    frame.stream, frame.time_base = first.stream, first.time_base
    frame.pts, frame.dts = first.pts, first.dts
    frame.duration = (first.duration or 0) + (second.duration or 0)
    frame.is_keyframe = first.is_keyframe
    frame.is_corrupt = first.is_corrupt or second.is_corrupt
    for side_data in first.iter_sidedata():
        frame.set_sidedata(side_data)
    return frame
