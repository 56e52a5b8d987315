"""The project's own readers on damaged data of real encoders: an answer, or an error of the known kind."""

import functools
import io
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

import av
import pytest
from hypothesis import given
from hypothesis import strategies as st

from curation.video.bitstream import nal_units
from curation.video.bitstream.packed import unpacked
from curation.video.bitstream.references import BFrameReferences
from curation.video.bitstream.vp9 import without_loop_filter
from tests.damage import DAMAGE, ENDS, Damage, bounded, damaged
from tests.examples import examples
from tests.media import film

ENCODERS = {
    "h264": "libx264 -refs 1 -f mp4",
    "hevc": "libx265 -preset ultrafast -f mp4",
    "vp9": "libvpx-vp9 -cpu-used 8 -f webm",
    "packed": "libxvid -bf 2 -f avi",
}
PACKET = st.integers(0, 7)
HEAD = st.sampled_from([8, 48, None])  # damage anywhere in a packet would hardly ever meet its header
VOP = b"\0\0\1\xb6"


@functools.cache
def encoded(codec: str) -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        options = f"-frames:v 12 -s 160x68 -an -c:v {ENCODERS[codec]} film"
        subprocess.run(["ffmpeg", "-i", film("bikes.mp4"), *options.split()], cwd=folder, check=True)
        return Path(folder, "film").read_bytes()


@functools.cache
def stream(codec: str) -> tuple[bytes, list[bytes]]:
    """Extradata and packets."""
    with av.open(io.BytesIO(encoded(codec))) as container:
        packets = [bytes(packet) for packet in container.demux(video=0) if packet.size]
        return container.streams.video[0].codec_context.extradata or b"", packets


@pytest.mark.parametrize("codec", ["h264", "hevc"])
@examples(100)
@given(DAMAGE, ENDS, HEAD)
def test_parameter_sets_are_read_or_refused(codec: str, damage: Damage, end: float, head: int | None) -> None:
    extradata = damaged(stream(codec)[0][:head], damage, end)
    with suppress(ValueError), bounded():
        size, sets = nal_units.length_size(codec, extradata), nal_units.parameter_sets(codec, extradata)
        assert all(nal and nal in extradata for nal in sets)
        if codec == "h264" and size:
            known = [nal for nal in sets if nal_units.nal_type(codec, nal) in nal_units.PARAMETER_SETS[codec]]
            assert sorted(nal_units.parameter_sets(codec, nal_units.avcc(sets, size))) == sorted(known)


@pytest.mark.parametrize("codec", ["h264", "hevc"])
@examples(100)
@given(PACKET, DAMAGE, ENDS, HEAD, st.sampled_from([4, None]))
def test_any_packet_is_split_into_units_of_its_own(
    codec: str, number: int, damage: Damage, end: float, head: int | None, size: int | None
) -> None:
    packet = damaged(nal_units.join(nal_units.split(stream(codec)[1][number], 4), size)[:head], damage, end)
    with bounded():
        nals = nal_units.split(packet, size)
    assert all(nal and nal in packet for nal in nals)
    assert nal_units.split(nal_units.join(nals, size), size) == nals


@examples(100)
@given(st.none() | PACKET, DAMAGE, ENDS, HEAD)
def test_references_are_followed_or_given_up(number: int | None, damage: Damage, end: float, head: int | None) -> None:
    """As long as they are followed, B-frames are told from others in every packet that is whole."""
    extradata, packets = stream("h264")
    whole = BFrameReferences(extradata)
    truth = [whole.see(packet) for packet in packets]
    assert whole.optional
    with bounded():
        references = BFrameReferences(damaged(extradata, damage, end) if number is None else extradata)
        for index, packet in enumerate(packets):
            is_b = references.see(damaged(packet[:head], damage, end) if index == number else packet)
            assert is_b == truth[index] or number in (index, None) or not references.optional


@examples(100)
@given(PACKET, DAMAGE, ENDS, HEAD)
def test_a_vp9_packet_only_has_bits_cleared(number: int, damage: Damage, end: float, head: int | None) -> None:
    packet = damaged(stream("vp9")[1][number][:head], damage, end)
    with bounded():
        changed = without_loop_filter(packet)
    assert all(after & before == after for before, after in zip(packet, changed, strict=True))


def frames_with(number: int, chunk: bytes) -> list[tuple[int, bytes]]:
    """Time and bytes of the packed film's frames, when one of its chunks is another."""
    with av.open(io.BytesIO(encoded("packed"))) as container:
        video, packets, other = container.streams.video[0], list(container.demux(video=0)), av.Packet(len(chunk))
        other.update(chunk)
        other.stream, other.dts = video, packets[number].dts
        packets[number] = other
        with bounded():
            return [(each.pts, bytes(each)) for each in unpacked(packets, [video]) if each.size]


@examples(100)
@given(PACKET, DAMAGE, ENDS, st.sampled_from([b"", VOP]))
def test_packed_frames_have_a_time_each(number: int, damage: Damage, end: float, tail: bytes) -> None:
    whole = stream("packed")[1][number]
    frames = frames_with(number, damaged(whole, damage, end) + tail or b"\0")
    assert len({time for time, _ in frames}) == len(frames)
    assert len({data for _, data in frames_with(number, whole)} - {data for _, data in frames}) <= 2, "its own at most"


def test_a_packed_chunk_that_ends_with_a_start_code_has_no_frame() -> None:
    assert frames_with(0, bytes(8) + VOP) == frames_with(0, stream("packed")[1][0])[1:]


def test_a_vp9_packet_that_ends_within_its_header_keeps_its_length() -> None:
    for packet in stream("vp9")[1]:
        for end in range(len(packet[:16])):
            assert len(without_loop_filter(packet[:end])) == end


def test_a_length_with_nothing_behind_it_is_no_unit() -> None:
    assert nal_units.split(b"\0\0\0\1\x65\0\0\0\x09", 4) == [b"\x65"]


@pytest.mark.parametrize("codec", ["h264", "hevc"])
def test_a_header_that_ends_early_is_refused(codec: str) -> None:
    for end in range(1, 30):
        with pytest.raises(ValueError, match="header ends early"):
            nal_units.parameter_sets(codec, stream(codec)[0][:end])


@pytest.mark.parametrize("sets", [[], [b"\x68\x01"], [b"\x67\x64"]])
def test_no_header_is_made_without_a_whole_sequence_parameter_set(sets: list[bytes]) -> None:
    with pytest.raises(ValueError, match="sequence parameter set"):
        nal_units.avcc(sets, 4)
