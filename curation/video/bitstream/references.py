"""Whether the B-frames of an H.264 film can be left out: whether none but B-frames refers to them.

Encoders that keep one reference per frame (x264's `veryfast` and faster) predict a P-frame from the I- or P-frame
before it. Then all B-frames, those that other B-frames refer to included, can be skipped without a change to the I-
and P-frames, which costs three fifths of decoding every reference. With more references P-frames refer to
B-frames too, and without these they would come out wrong. The slice headers tell (ITU-T H.264, 7.3.3 and 8.2.4).
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

import av
from av.stream import Stream
from av.video.codeccontext import VideoCodecContext

from curation.video.bitstream.nal_units import (
    H264_IDR,
    H264_PPS,
    H264_SPS,
    Bits,
    length_size,
    nal_type,
    parameter_sets,
    split,
    unescaped,
)

_SLICE = 1  # nal_unit_type of a slice of a picture that is no IDR
_HEADER_BYTES = 96  # more than a slice header takes up to the end of its weights
_HIGH_PROFILES = (100, 110, 122, 144, 244, 44, 83, 86, 118, 128, 138, 139, 134, 135)
_B, _I = 1, (2, 4)  # slice_type modulo 5; the others are predicted from list 0 alone


class BFrameReferences:
    """Follows the slice headers of one H.264 stream, packet by packet in decoding order.

    Attributes:
        optional: whether no I- or P-frame seen so far refers to a B-frame. False also where that cannot be told:
            interlaced film, long-term references, pictures of B- and other slices, damage.
        kept: the most reference frames that the decoder keeps. It puts a copy of another frame in the place of a
            reference that it did not get; a B-frame is surely right once so many were decoded before it.
    """

    def __init__(self, extradata: bytes | None) -> None:
        """`extradata`: the stream's avcC, or its parameter sets as Annex B."""
        self.optional = True
        self.kept = 0
        self._length_size: int | None = None
        self._sps: dict[int, _Sps] = {}
        self._pps: dict[int, _Pps] = {}
        self._is_b: dict[int, bool] = {}  # of the reference frames kept, by frame_num, the last one last
        try:
            self._length_size = length_size("h264", extradata)
            self._read(parameter_sets("h264", extradata))
        except ValueError:
            self.optional = False  # damaged extradata

    def see(self, packet: bytes) -> bool:
        """Take note of the next access unit; whether it is a B-frame."""
        return self.optional and self._read(split(packet, self._length_size))

    def _read(self, nals: list[bytes]) -> bool:
        """Whether the picture, if there is one, is of B-slices."""
        kinds: set[bool] = set()
        try:
            for nal in nals:
                kind = nal[0] & 0x1F
                if kind == H264_SPS:
                    number, self._sps[number] = _sps(Bits(unescaped(nal[1:])))
                    if not self._sps[number].frames_only:
                        raise ValueError("interlaced film is not followed")
                elif kind == H264_PPS:
                    bits = Bits(unescaped(nal[1:]))
                    number, self._pps[number] = bits.ue(), _pps(bits, self._sps)
                elif kind in (_SLICE, H264_IDR):
                    bits = Bits(unescaped(nal[1:_HEADER_BYTES]))
                    bits.ue()  # first_mb_in_slice
                    slice_type = bits.ue() % 5
                    kinds.add(slice_type == _B)
                    if nal[0] & 0x60 or slice_type != _B:  # B-frames that are no references change nothing
                        self._slice(bits, slice_type, kind == H264_IDR, nal[0] & 0x60 != 0)
            if len(kinds) > 1:
                raise ValueError("pictures of B- and other slices are left out in part")
        except ValueError, LookupError:
            self.optional = False
        return True in kinds

    def _slice(self, bits: Bits, slice_type: int, is_idr: bool, is_reference: bool) -> None:
        pps = self._pps[bits.ue()]
        sps = pps.sps
        bits.u(2 * sps.separate_planes)
        frame_num = bits.u(sps.frame_num_bits)
        if is_idr:
            self._is_b.clear()
            bits.ue()  # idr_pic_id
        self._is_b.pop(frame_num, None)  # an earlier slice of this picture, or long ago
        _skip_order(bits, pps)
        if slice_type == _B:
            bits.u(1)  # direct_spatial_mv_pred_flag
        if slice_type not in _I:
            counts = [pps.references, pps.references_back][: 1 + (slice_type == _B)]
            if bits.u(1):
                counts = [bits.ue() + 1 for _ in counts]
            changes = [_modification(bits) for _ in counts]
            if slice_type != _B and any(
                self._is_b[number] for number in self._list(changes[0], counts[0], pps, frame_num)
            ):
                self.optional = False
            if pps.weights_p if slice_type != _B else pps.weights_b:
                _skip_weights(bits, sps, sum(counts))
        if is_reference:
            for number in self._taken_out(bits, is_idr, frame_num, 1 << sps.frame_num_bits):
                self._is_b.pop(number, None)
            self._is_b[frame_num] = slice_type == _B
            self.kept = max(self.kept, sps.most_references)
            while len(self._is_b) > max(1, sps.most_references):
                del self._is_b[next(iter(self._is_b))]

    def _list(self, changes: list[int], count: int, pps: _Pps, frame_num: int) -> list[int]:
        """Reference list 0 of a P-slice, as frame_nums (8.2.4.2.1 and 8.2.4.3.1)."""
        modulus = 1 << pps.sps.frame_num_bits
        chosen, number = [], frame_num
        for change in changes:
            number = (number + change) % modulus
            chosen.append(number)
        latest = [each for each in reversed(self._is_b) if each not in chosen]
        return [*chosen, *latest][:count]

    @staticmethod
    def _taken_out(bits: Bits, is_idr: bool, frame_num: int, modulus: int) -> list[int]:
        """Reference frames that this picture ends the use of (dec_ref_pic_marking, 7.3.3.3)."""
        if is_idr:
            bits.u(1)  # no_output_of_prior_pics_flag
            if bits.u(1):
                raise ValueError("long-term references are not followed")
            return []
        out = []
        if bits.u(1):
            while operation := bits.ue():
                if operation != 1:
                    raise ValueError("long-term references are not followed")
                out.append((frame_num - bits.ue() - 1) % modulus)
        return out


@dataclass(frozen=True)
class _Sps:
    has_chroma: bool
    separate_planes: bool
    frame_num_bits: int
    order_type: int
    order_bits: int
    order_always_zero: bool
    most_references: int
    frames_only: bool


@dataclass(frozen=True)
class _Pps:
    sps: _Sps
    order_present: bool
    references: int  # in list 0, where a slice does not say otherwise
    references_back: int  # in list 1
    weights_p: bool  # whether slices carry weights
    weights_b: bool
    redundant_present: bool


def _skip_order(bits: Bits, pps: _Pps) -> None:
    """Reads over a slice's picture order count."""
    if pps.sps.order_type == 0:
        bits.u(pps.sps.order_bits)
        if pps.order_present:
            bits.se()
    elif pps.sps.order_type == 1 and not pps.sps.order_always_zero:
        bits.se()
        if pps.order_present:
            bits.se()
    if pps.redundant_present:
        bits.ue()


def _sps(bits: Bits) -> tuple[int, _Sps]:
    """seq_parameter_set_id and what matters here of a sequence parameter set (7.3.2.1.1)."""
    profile = bits.u(8)
    bits.u(16)
    number = bits.ue()
    chroma, separate_planes = 1, False
    if profile in _HIGH_PROFILES:
        chroma = bits.ue()
        separate_planes = chroma == 3 and bits.u(1) == 1
        bits.ue(), bits.ue(), bits.u(1)  # bit depths, lossless flag
        if bits.u(1):
            for k in range(8 if chroma != 3 else 12):
                _skip_scaling_list(bits, 16 if k < 6 else 64)
    frame_num_bits = bits.ue() + 4
    order_type = bits.ue()
    order_bits, order_always_zero = 0, False
    if order_type == 0:
        order_bits = bits.ue() + 4
    elif order_type == 1:
        order_always_zero = bits.u(1) == 1
        bits.se(), bits.se()
        for _ in range(bits.ue()):
            bits.se()
    most_references = bits.ue()
    bits.u(1), bits.ue(), bits.ue()  # gaps allowed, width, height
    frames_only = bits.u(1) == 1
    has_chroma = chroma != 0 and not separate_planes
    return number, _Sps(
        has_chroma,
        separate_planes,
        frame_num_bits,
        order_type,
        order_bits,
        order_always_zero,
        most_references,
        frames_only,
    )


def _skip_scaling_list(bits: Bits, size: int) -> None:
    if not bits.u(1):
        return
    last = following = 8
    for _ in range(size):
        if following:
            following = (last + bits.se()) % 256
        last = following or last


def _pps(bits: Bits, sets: dict[int, _Sps]) -> _Pps:
    """What matters here of a picture parameter set after its id (7.3.2.2)."""
    sps = sets[bits.ue()]
    bits.u(1)  # entropy_coding_mode_flag
    order_present = bits.u(1) == 1
    if bits.ue():
        raise ValueError("slice groups are not followed")
    references, references_back = bits.ue() + 1, bits.ue() + 1
    weights_p, weights_b = bits.u(1) == 1, bits.u(2) == 1
    bits.se(), bits.se(), bits.se(), bits.u(2)  # quantisers, deblocking, constrained intra prediction
    return _Pps(sps, order_present, references, references_back, weights_p, weights_b, bits.u(1) == 1)


def _modification(bits: Bits) -> list[int]:
    """What ref_pic_list_modification (7.3.3.1) adds to the frame_num before, entry by entry."""
    changes: list[int] = []
    if bits.u(1):
        while (operation := bits.ue()) != 3:
            if operation > 1:
                raise ValueError("long-term references are not followed")
            changes.append((bits.ue() + 1) * (1 if operation else -1))
    return changes


def _skip_weights(bits: Bits, sps: _Sps, references: int) -> None:
    """Reads over pred_weight_table (7.3.3.2)."""
    bits.ue()
    if sps.has_chroma:
        bits.ue()
    for _ in range(references):
        for numbers in (2, 4)[: 1 + sps.has_chroma]:
            if bits.u(1):
                for _k in range(numbers):
                    bits.se()


# ----------------------------------------------------------------------------------------------------------------------
# Where an H.264 stream lacks reference frames. The decoder hides that: it smears the last frame until a key frame.


def after_losses(packets: Iterable[av.Packet], extradata: bytes | None) -> Iterator[int]:
    """Pts of the packets whose frame_num skips (ITU-T H.264, 7.4.3), as far as the stream can be read."""
    modulus, before = 0, None
    try:
        size, nals = length_size("h264", extradata), parameter_sets("h264", extradata)
        for packet in packets:
            for nal in [*nals, *split(bytes(packet), size)]:
                kind = nal[0] & 0x1F
                if kind == H264_SPS:
                    modulus = 1 << _sps(Bits(unescaped(nal[1:])))[1].frame_num_bits
                elif kind in (_SLICE, H264_IDR) and modulus:
                    bits = Bits(unescaped(nal[1:24]))
                    bits.ue(), bits.ue(), bits.ue()  # first macroblock, slice type, parameter set
                    number = bits.u(modulus.bit_length() - 1)
                    if kind == _SLICE and before is not None and (number - before) % modulus > 1 and packet.pts:
                        yield packet.pts
                    before = number
            nals = []
    except ValueError, av.error.FFmpegError:
        return


# ----------------------------------------------------------------------------------------------------------------------
# H.264 that codes the two fields of a frame as separate pictures (PAFF), as television and camcorders do.
#
# FFmpeg's demuxers often give each field a packet with its own time, and its decoder makes one frame of the two. Here a
# packet is a frame, so they are joined.

_PARITY_BYTES = 16  # more than a slice header takes up to its field's parity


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
    bits = Bits(unescaped(nal[1:_PARITY_BYTES]))
    bits.ue(), bits.ue(), bits.ue()  # first_mb_in_slice, slice_type, pic_parameter_set_id
    bits.u(2 * sps.separate_planes)
    frame_num = bits.u(sps.frame_num_bits)
    return _Field(frame_num, is_bottom=bits.u(1) == 1) if bits.u(1) else None


def _paired(packets: Iterable[av.Packet], index: int, reader: _FieldReader) -> Iterator[av.Packet]:
    first, awaited = None, None
    for packet in packets:
        if packet.size and packet.stream_index != index:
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
