"""A tar that was damaged is indexed, or refused by name."""

import io
import tarfile
import zlib
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from model.data.decode import CannotRead, check_clip, read_clip
from model.data.shards import ShardError, scan_tar
from tests.damage import DAMAGE, ENDS, Damage, bounded, damaged
from tests.examples import examples
from tests.model.training.training_shards import clip, moving_square, write_shard

pytestmark = pytest.mark.quick


@pytest.fixture(scope="module")
def shard(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = write_shard(tmp_path_factory.mktemp("shard") / "whole.tar", [clip(number, frames=4) for number in range(2)])
    assert scan_tar(str(path)).num_rows == 2
    return path


@examples(100)
@given(DAMAGE, ENDS, st.integers(0, 5), st.sampled_from([(0, 16), (124, 136), (0, 512), (512, 700)]), st.booleans())
def test_a_damaged_tar_is_read_or_refused(
    shard: Path, damage: Damage, end: float, member: int, field: tuple[int, int], summed: bool
) -> None:
    """In a member's name, size, header or content; also with the right checksum, as a faulty writer leaves it."""
    data, path = bytearray(shard.read_bytes()), shard.with_name("a.tar")
    with tarfile.open(shard) as tar:
        at = tar.getmembers()[member].offset
    where = slice(at + field[0], at + field[1])
    data[where] = damaged(data[where], damage, 1.0)
    if summed:
        data[at + 148 : at + 156] = b"%06o\0 " % tarfile.calc_chksums(data[at : at + 512])[0]
    path.write_bytes(data[: round(end * len(data))])
    try:
        with bounded():
            rows = scan_tar(str(path)).to_pylist()
    except ShardError as error:
        assert "a.tar" in str(error)  # noqa: PT017  # many are read
        return
    assert rows
    assert "clip0001" in {row["key"] for row in rows} or summed, "samples are lost without a word"
    for row in rows:
        assert zlib.crc32(data[row["media_offset"] :][: row["media_size"]]) == row["media_crc32"]


@pytest.mark.parametrize("size", [1 << 60, -512])
@pytest.mark.parametrize(("name", "kind"), [("a.mp4", b"0"), ("a.other", b"0"), ("pax", b"x")])
def test_a_size_that_the_tar_cannot_hold_is_refused(shard: Path, name: str, kind: bytes, size: int) -> None:
    member, path = tarfile.TarInfo(name), shard.with_name("a.tar")
    member.size, member.type = size, kind
    path.write_bytes(member.tobuf(tarfile.GNU_FORMAT) + shard.read_bytes())
    with pytest.raises(ShardError, match=r"a\.tar: "), bounded():
        scan_tar(str(path))


def test_a_name_that_is_not_unicode_is_refused(tmp_path: Path) -> None:
    path = write_shard(tmp_path / "a.tar", [("caf\udce9", b"film", {}, "")])
    with pytest.raises(ShardError, match=r"a\.tar: .*caf.* is not UTF-8"):
        scan_tar(str(path))


def test_a_damaged_header_is_not_taken_for_the_end(shard: Path) -> None:
    path = shard.with_name("a.tar")
    path.write_bytes(shard.read_bytes().replace(b"clip0001.mp4", b"clip0002.mp4"))
    with pytest.raises(ShardError, match=r"a\.tar: not a whole tar file \(bad checksum"):
        scan_tar(str(path))


@pytest.mark.parametrize(
    ("rest", "message"),
    [
        (lambda rest: b"", "without an end-of-archive marker"),
        (lambda rest: bytes(1024) + rest[1024:], "hide the members after them"),
        (lambda rest: bytes(2 << 20), "1 MiB of zeros"),
    ],
    ids=["cut", "hole", "never filled"],
)
def test_a_tar_that_loses_whole_samples_is_refused(shard: Path, rest: Any, message: str) -> None:
    data, path = shard.read_bytes(), shard.with_name("a.tar")
    second = data.index(b"clip0001.mp4")
    path.write_bytes(data[:second] + rest(data[second:]))
    with pytest.raises(ShardError, match=rf"a\.tar: not a whole tar file .*{message}"):
        scan_tar(str(path))


def test_the_largest_padding_of_tar_is_no_damage(shard: Path) -> None:
    path = shard.with_name("a.tar")
    path.write_bytes(shard.read_bytes().ljust(1 << 20, b"\0"))
    assert scan_tar(str(path)).num_rows == 2


def _with_b_frames() -> bytes:
    file = io.BytesIO()
    with av.open(file, "w", format="mp4") as container:
        stream = container.add_stream("libx264", rate=12, options={"x264-params": "keyint=8:bframes=2:b-adapt=0"})
        stream.width = stream.height = 64
        noise = np.random.default_rng(0).integers(100, 140, (16, 64, 64, 3), np.uint8)
        for pixels in noise // 2 + moving_square(0, 16, 64, 64) // 2:
            container.mux(stream.encode(av.VideoFrame.from_ndarray(pixels, format="rgb24")))
        container.mux(stream.encode())
    return file.getvalue()


@pytest.mark.parametrize("number", [0, 1, 8], ids=["keyframe", "frame that earlier ones refer to", "second keyframe"])
def test_no_frame_that_the_decoder_has_painted_over_is_returned(number: int) -> None:
    sound = _with_b_frames()
    with av.open(io.BytesIO(sound)) as container:
        packet = list(container.demux(video=0))[number]
    end = packet.pos + packet.size
    garbled = sound[: end - 48] + bytes(48) + sound[end:]
    with pytest.raises(CannotRead, match="the decoder finds errors"):
        check_clip(garbled)

    def frame(data: bytes, seed: int) -> np.ndarray:
        return read_clip(data, 1, (64, 64), rates_fps=(1, 30), choose=np.random.default_rng(seed), crop=None).pixels

    refused = 0
    for seed in range(40):
        expected = frame(sound, seed)
        try:
            assert np.array_equal(frame(garbled, seed), expected)
        except CannotRead:
            refused += 1
    assert 0 < refused < 40
