"""Where an H.264 stream lacks reference frames. The decoder hides that: it smears the last frame until a key frame."""

from collections.abc import Iterable, Iterator

import av

from curation.video.bitstream import H264_IDR, H264_SPS, Bits, length_size, parameter_sets, split, unescaped
from curation.video.references import _SLICE, _sps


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
    except (ValueError, av.error.FFmpegError):
        return
