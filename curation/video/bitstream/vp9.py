"""VP9 without its loop filter: libav's decoder cannot be told to leave it out, but does where a frame asks for level 0.

That takes a third off its time. Sections and names are those of the VP9 Bitstream & Decoding Process
Specification, version 0.6.
"""

from collections.abc import Iterator

from curation.video.bitstream.nal_units import Bits

_HEADER_BYTES = 48  # more than an uncompressed header takes up to the filter's level
_LEVEL_BITS = 6
_SRGB = 7  # color_space


def without_loop_filter(packet: bytes) -> bytes:
    """The packet with loop_filter_level 0 in each of its frames; as it is where it cannot be read."""
    data = bytearray(packet)
    try:
        for start in _frames(packet):
            at = _level_at(packet[start : start + _HEADER_BYTES])
            if at is None:
                continue
            first, beyond = start + at // 8, 16 - at % 8 - _LEVEL_BITS
            both = int.from_bytes(data[first : first + 2], "big") & ~(((1 << _LEVEL_BITS) - 1) << beyond)
            data[first : first + 2] = both.to_bytes(2, "big")
    except ValueError:
        return packet
    return bytes(data)


def _frames(packet: bytes) -> Iterator[int]:
    """Where the frames of a packet begin: several are together where some are not shown (Annex B, superframes)."""
    marker = packet[-1] if packet else 0
    count, width = (marker & 7) + 1, (marker >> 3 & 3) + 1
    index = len(packet) - 2 - count * width
    if marker >> 5 != 0b110 or index < 0 or packet[index] != marker:
        yield 0
        return
    at = 0
    for k in range(index + 1, len(packet) - 1, width):
        size = int.from_bytes(packet[k : k + width], "little")
        if size:
            yield at
        at += size


def _level_at(header: bytes) -> int | None:
    """The bit of a frame's uncompressed_header (6.2) at which loop_filter_level begins; None if it has none.

    Raises ValueError if this is no such header.
    """
    bits = Bits(header)
    if bits.u(2) != 2:
        raise ValueError("no frame marker")
    profile = bits.u(1) | bits.u(1) << 1
    bits.u(profile == 3)
    if bits.u(1):  # show_existing_frame
        return None
    is_key, is_shown, is_resilient = not bits.u(1), bits.u(1), bits.u(1)
    is_intra = is_key or (not is_shown and bits.u(1))
    if not is_key and not is_resilient:
        bits.u(2)  # reset_frame_context
    if is_intra:
        bits.u(24)  # frame_sync_code
        if is_key or profile > 0:
            _skip_colours(bits, profile)
        bits.u(0 if is_key else 8)  # refresh_frame_flags
        bits.u(32)  # frame_size
        _skip_render_size(bits)
    else:
        bits.u(8 + 3 * 4)  # refresh_frame_flags, and three references with their signs
        if not any(bits.u(1) for _ in range(3)):  # found_ref: as large as that reference
            bits.u(32)
        _skip_render_size(bits)
        bits.u(1)  # allow_high_precision_mv
        if not bits.u(1):  # is_filter_switchable
            bits.u(2)
    bits.u(2 if is_resilient else 4)  # refresh_frame_context, frame_parallel_decoding_mode, frame_context_idx
    at = 8 * len(header) - bits.left
    bits.u(_LEVEL_BITS + 3)  # with loop_filter_sharpness: both bytes that are written are there
    return at


def _skip_colours(bits: Bits, profile: int) -> None:
    """Reads over color_config (6.2.2)."""
    bits.u(profile >= 2)  # ten_or_twelve_bit
    if bits.u(3) != _SRGB:
        bits.u(1)  # color_range
        bits.u(3 * (profile & 1))  # subsampling
    else:
        bits.u(profile & 1)


def _skip_render_size(bits: Bits) -> None:
    if bits.u(1):
        bits.u(32)
