"""VP9 without its loop filter: every frame still decodes, nearly the same, and the film's own packets stay whole."""

import subprocess
from pathlib import Path

import numpy as np
import pytest

from curation.video.bitstream.vp9 import _frames, without_loop_filter
from curation.video.decode import decode
from curation.video.info import VideoInfo
from curation.video.probe import probe
from tests.media import small_bikes

FRAMES = 30


def encoded(path: Path, pixel_format: str, *options: str) -> VideoInfo:
    """By ffmpeg, in two passes: only then libvpx makes frames that are not shown, in one packet with others."""
    asked = ["-frames:v", str(FRAMES), "-pix_fmt", pixel_format, "-c:v", "libvpx-vp9", "-crf", "40", "-b:v", "0"]
    asked += ["-g", "20", "-s", "192x80", "-cpu-used", "8", *options, "-an", "-passlogfile", str(path), "-y"]
    for number in ("1", "2"):
        command = ["ffmpeg", "-v", "error", "-i", str(small_bikes())]
        subprocess.run([*command, *asked, "-pass", number, str(path)], check=True)
    return probe(path)


def light(info: VideoInfo, *, loop_filter: bool) -> np.ndarray:
    frames = dict(decode(info, loop_filter=loop_filter))
    assert list(frames) == list(range(FRAMES))
    assert not any(frame.is_corrupt for frame in frames.values())
    return np.stack([frame.to_ndarray(format="gray") for frame in frames.values()]).astype(float)


@pytest.mark.parametrize(
    ("pixel_format", "options"),
    [
        ("yuv420p", []),
        ("yuv444p", []),
        ("yuv422p10le", []),
        ("gbrp", []),
        ("yuv420p", ["-error-resilient", "default", "-frame-parallel", "1"]),
    ],
)
def test_every_frame_decodes_and_looks_nearly_the_same(tmp_path: Path, pixel_format: str, options: list[str]) -> None:
    info = encoded(tmp_path / "a.webm", pixel_format, *options)
    before = light(info, loop_filter=True)
    away = np.abs(light(info, loop_filter=False) - before).mean((1, 2))
    assert away.max() < 4  # grey levels: it drifts until the next key frame
    assert (away > 0.05).all()
    assert (light(info, loop_filter=True) == before).all(), "what is kept of the film was changed"


def test_all_frames_of_a_packet_lose_their_level_and_nothing_else(tmp_path: Path) -> None:
    info = encoded(tmp_path / "a.webm", "yuv420p")
    assert info.packets is not None
    together = [packet for packet in map(bytes, info.packets) if packet and len(list(_frames(packet))) > 1]
    assert together, "the film has no frame that is not shown"
    for packet in together:
        changed = [a ^ b for a, b in zip(packet, without_loop_filter(packet), strict=True)]
        assert 0 < sum(each.bit_count() for each in changed) <= 6 * 2


@pytest.mark.parametrize("packet", [b"", b"\x00", b"\x82", b"not VP9 at all", b"\x82\x49\x83\x42"])
def test_what_is_no_frame_stays_as_it_is(packet: bytes) -> None:
    assert without_loop_filter(packet) == packet
