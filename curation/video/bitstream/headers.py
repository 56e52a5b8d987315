"""What the first slice header of an H.264 or HEVC packet says about its frame, without decoding it.

References are to ITU-T H.264 (7.3.3) and H.265 (7.3.2 and 7.3.6).
"""

from dataclasses import dataclass, field
from itertools import pairwise

import av
from av.video.codeccontext import VideoCodecContext

from curation.video.bitstream import nal_units
from curation.video.bitstream.nal_units import Bits, unescaped
from curation.video.bitstream.packed import _INTRA, _kind
from curation.video.bitstream.references import _I, _SLICE, _Sps, _sps
from curation.video.not_flat import layout_of_messages, projection_of_messages

_HEADER_BYTES = 32  # more than a slice header takes up to its order count
_HEVC_LAST_SLICE = 21  # NAL unit types
_HEVC_RANDOM_ACCESS, _HEVC_IDR = range(16, 22), (19, 20)
_HEVC_PROFILE_BITS, _HEVC_LEVEL_BITS = 88, 8
_RECOVERY_POINT = 6  # SEI payload type


@dataclass(frozen=True)
class Counter:
    """A count of which the stream holds only the low bits."""

    value: int
    bits: int

    def since(self, earlier: Counter) -> int:
        """How far it has advanced."""
        return (self.value - earlier.value) % (1 << self.bits)

    def is_before(self, other: Counter) -> bool:
        """Whether it is the smaller of two counts that are close."""
        return self.since(other) > 1 << (self.bits - 1)


@dataclass(frozen=True)
class Header:
    """Of one frame.

    Attributes:
        order: its place in display order (picture order count); None where H.264 derives it from other counts.
        refresh: when decoding starts here, the reference frames that it takes until the image is whole: 0 for a true
            keyframe, more for a recovery point of intra refresh. None where decoding cannot start.
        frame_num: counts H.264's reference frames; None for other frames.
        messages: its SEI payloads by type.
    """

    order: Counter | None
    refresh: int | None
    frame_num: Counter | None = None
    messages: dict[int, bytes] = field(default_factory=dict)


@dataclass(frozen=True)
class _HevcSps:
    separate_planes: bool
    order_bits: int


@dataclass(frozen=True)
class _HevcPps:
    sps_id: int
    has_output_flag: bool
    extra_bits: int


class Headers:
    """Reads the packets of one stream, and keeps their parameter sets.

    Attributes:
        needs_earlier_sets: the stream has changed its parameter sets, and the last packet did not repeat them.
    """

    def __init__(self, codec: str, extradata: bytes | None) -> None:
        self._codec, self._extradata = codec, extradata
        self.needs_earlier_sets = False
        self._first_sets: set[bytes] = set()
        self._have_sets_changed = False
        self._length_size: int | None = None
        self._h264_sps: dict[int, _Sps] = {}
        self._h264_sps_ids: dict[int, int] = {}  # by PPS id
        self._hevc_sps: dict[int, _HevcSps] = {}
        self._hevc_pps: dict[int, _HevcPps] = {}

    def read(self, packet: bytes) -> Header | None:
        """None for other codecs, and for a packet that is damaged or lacks its parameter sets."""
        if self._codec not in nal_units.PARAMETER_SETS:
            return None
        try:
            sets = []
            if self._extradata is not None:
                extradata, self._extradata = self._extradata, None
                self._length_size = nal_units.length_size(self._codec, extradata)
                sets = nal_units.parameter_sets(self._codec, extradata)
            nals = [*sets, *nal_units.split(packet, self._length_size)]
            self._note_sets(nals)
            return self._h264(nals) if self._codec == "h264" else self._hevc(nals)
        except ValueError, LookupError:
            return None

    def _note_sets(self, nals: list[bytes]) -> None:
        kinds = nal_units.PARAMETER_SETS[self._codec]
        sets = {nal.rstrip(b"\0") for nal in nals if nal_units.nal_type(self._codec, nal) in kinds}
        self._first_sets = self._first_sets or sets
        self._have_sets_changed |= not sets <= self._first_sets
        self.needs_earlier_sets = self._have_sets_changed and not sets

    def _h264(self, nals: list[bytes]) -> Header | None:
        slices = []
        for nal in nals:
            kind = nal_units.nal_type("h264", nal)
            if kind == nal_units.H264_SPS:
                number, self._h264_sps[number] = _sps(Bits(unescaped(nal[1:])))
            elif kind == nal_units.H264_PPS:
                bits = Bits(unescaped(nal[1:_HEADER_BYTES]))
                number, self._h264_sps_ids[number] = bits.ue(), bits.ue()
            elif kind in (_SLICE, nal_units.H264_IDR):
                slices.append(nal)
        if not slices:
            return None
        is_idr, is_reference = nal_units.is_idr(slices[:1]), slices[0][0] & 0x60 != 0
        is_intra, bits = _h264_slice(slices[0])
        sps = self._h264_sps[self._h264_sps_ids[bits.ue()]]
        bits.u(2 * sps.separate_planes)
        frame_num = Counter(bits.u(sps.frame_num_bits), sps.frame_num_bits)
        is_field = not sps.frames_only and bits.u(1) == 1
        if is_field:
            bits.u(1)  # bottom_field_flag
        if is_idr:
            bits.ue()  # idr_pic_id
        order = Counter(bits.u(sps.order_bits), sps.order_bits) if sps.order_type == 0 else None

        messages = nal_units.sei_messages("h264", nals)
        refresh = 0 if is_intra else None
        deciding = slices[:1] if is_field else slices  # a keyframe's second field may be predicted from its first
        if _RECOVERY_POINT in messages and not all(_h264_slice(each)[0] for each in deciding):
            refresh = Bits(messages[_RECOVERY_POINT]).ue()
        return Header(order, 0 if is_idr else refresh, frame_num if is_reference else None, messages)

    def _hevc(self, nals: list[bytes]) -> Header | None:
        for nal in nals:
            kind = nal_units.nal_type("hevc", nal)
            if nal[0] & 1 or nal[1] >> 3:  # not the base layer
                continue
            if kind == nal_units.HEVC_SPS:
                number, self._hevc_sps[number] = _hevc_sps(Bits(unescaped(nal[2:])))
            elif kind == nal_units.HEVC_PPS:
                bits = Bits(unescaped(nal[2:_HEADER_BYTES]))
                number, sps_id, _ = bits.ue(), bits.ue(), bits.u(1)
                self._hevc_pps[number] = _HevcPps(sps_id, has_output_flag=bits.u(1) == 1, extra_bits=bits.u(3))
            elif kind <= _HEVC_LAST_SLICE:
                refresh = 0 if kind in _HEVC_RANDOM_ACCESS else None
                return Header(self._hevc_order(kind, nal), refresh, messages=nal_units.sei_messages("hevc", nals))
        return None

    def _hevc_order(self, kind: int, nal: bytes) -> Counter:
        bits = Bits(unescaped(nal[2:_HEADER_BYTES]))
        if not bits.u(1):
            raise ValueError("the frame's first slice is missing")
        if kind in _HEVC_RANDOM_ACCESS:
            bits.u(1)  # no_output_of_prior_pics_flag
        pps = self._hevc_pps[bits.ue()]
        sps = self._hevc_sps[pps.sps_id]
        bits.u(pps.extra_bits)
        bits.ue()  # slice_type
        bits.u(pps.has_output_flag + 2 * sps.separate_planes)
        return Counter(0 if kind in _HEVC_IDR else bits.u(sps.order_bits), sps.order_bits)


def _h264_slice(nal: bytes) -> tuple[bool, Bits]:
    """Whether the slice is intra-coded, and the rest of its header."""
    bits = Bits(unescaped(nal[1:_HEADER_BYTES]))
    bits.ue()  # first_mb_in_slice
    return bits.ue() % 5 in _I, bits


def _hevc_sps(bits: Bits) -> tuple[int, _HevcSps]:
    bits.u(4)  # sps_video_parameter_set_id
    sub_layers = bits.u(3)
    bits.u(1 + _HEVC_PROFILE_BITS + _HEVC_LEVEL_BITS)
    stated = [(bits.u(1), bits.u(1)) for _ in range(8 if sub_layers else 0)]
    for has_profile, has_level in stated[:sub_layers]:
        bits.u(has_profile * _HEVC_PROFILE_BITS + has_level * _HEVC_LEVEL_BITS)
    number = bits.ue()
    separate_planes = bits.ue() == 3 and bits.u(1) == 1
    bits.ue(), bits.ue()  # width, height
    if bits.u(1):
        bits.ue(), bits.ue(), bits.ue(), bits.ue()  # conformance window
    bits.ue(), bits.ue()  # bit depths
    order_bits = bits.ue() + 4
    if order_bits > 16:
        raise ValueError("a damaged sequence parameter set")
    return number, _HevcSps(separate_planes, order_bits)


# ----------------------------------------------------------------------------------------------------------------------
# What the packets of H.264, HEVC and MPEG-4 that are flagged as keyframes really are.
#
# With intra refresh, an encoder spreads each keyframe over a run of frames, a strip in each, and flags the first of
# them: a recovery point (ITU-T H.264, D.2.8). Decoding may start there, but gives nothing until the run has ended.
#
# Where videos were joined without re-encoding, later parts bring their own parameter sets. A decoder that starts at a
# keyframe which does not repeat them would use those of the file's header.


class Keyframes:
    """Follows the packets of one stream in decoding order.

    Attributes:
        stereo: the first stereo 3D layout that a keyframe states.
        projection: likewise, of 360° video.
    """

    def __init__(self, context: VideoCodecContext) -> None:
        self.stereo: str | None = None
        self.projection: str | None = None
        self._codec = context.codec.canonical_name
        self._headers = Headers(self._codec, context.extradata)
        self._refreshing: list[tuple[int, Counter, int]] = []  # time, frame_num, reference frames that it takes
        self._refreshed: list[tuple[int, int]] = []  # times of the first and the last frame of each run

    @property
    def recovery_points(self) -> list[tuple[int, int]]:
        """The time of each, and of the first frame that is taken as whole when decoding starts there.

        That is the end of the second run. In a pan, x264 predicts from strips that it has not yet refreshed, so smears
        outlast the first, and the decoder does not report them.
        """
        return [(start, end) for (start, _), (_, end) in pairwise(self._refreshed)]

    def see(self, packet: av.Packet, time: int) -> bool:
        """Take note of the next packet; whether it is a keyframe that decodes alone."""
        if not packet.is_keyframe and not self._refreshing:
            return False
        if self._codec == "mpeg4":  # unpacking with ffmpeg leaves the flags of empty frames on B-frames
            return _kind(packet) == _INTRA
        if packet.has_sidedata("new_extradata"):
            self._headers = Headers(self._codec, bytes(packet.get_sidedata("new_extradata")))
        header = self._headers.read(bytes(packet))
        if header is None:
            return packet.is_keyframe
        self.stereo = self.stereo or layout_of_messages(header.messages)
        self.projection = self.projection or projection_of_messages(header.messages)
        if packet.is_keyframe and header.refresh == 0:
            self._refreshing = []
            return not self._headers.needs_earlier_sets
        if header.frame_num is not None:
            if packet.is_keyframe and header.refresh:
                self._refreshing.append((time, header.frame_num, header.refresh))
            while self._refreshing and header.frame_num.since(self._refreshing[0][1]) >= self._refreshing[0][2]:
                self._refreshed.append((self._refreshing.pop(0)[0], time))
        return False
