"""Video that is tagged as stereo 3D is refused by name, wherever the tag is."""

import shlex
import subprocess
from pathlib import Path

import pytest

from curation.video.bitstream.nal_units import HEVC_SEI_PREFIX, HEVC_VPS, join, nal_type, split
from tests.curation.footage.footage_videos import X264, curated, ffmpeg, joined

_PATTERN = "-f lavfi -i testsrc2=s=128x64:r=25:d=0.4"
_STEREO_MODE = b"\x53\xb8\x81"  # Matroska's element, and that its value takes one byte


def assert_refused(path: Path) -> str:
    clips, source = curated(path)
    assert (clips, source["status"], source["reason"]) == ([], "failed", "stereo_3d")
    return source["message"]


def test_every_tag_in_matroska(tmp_path: Path) -> None:
    """The value is patched in, as older versions of ffmpeg do not write those of anaglyph."""
    path = ffmpeg(f"{_PATTERN} {X264} -metadata:s:v stereo_mode=left_right", tmp_path / "a.mkv")
    data = path.read_bytes()
    for mode in range(1, 15):
        path.write_bytes(data.replace(_STEREO_MODE + b"\1", _STEREO_MODE + bytes([mode]), 1))
        assert_refused(path)


@pytest.mark.parametrize("packing", [0, 1, 2, 3, 4, 5])
def test_a_tag_in_h264(tmp_path: Path, packing: int) -> None:
    assert_refused(ffmpeg(f"{_PATTERN} {X264} -x264-params frame-packing={packing}", tmp_path / "a.ts"))


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("vp9.webm", "-c:v libvpx-vp9 -deadline realtime"),
        ("st3d.mp4", "-c copy -strict unofficial"),
        ("mpeg2.ts", "-c:v mpeg2video"),
    ],
)
def test_a_tag_that_a_conversion_carried_over(tmp_path: Path, name: str, options: str) -> None:
    tagged = "-x264-params frame-packing=3" if name == "mpeg2.ts" else "-metadata:s:v stereo_mode=left_right"
    first = ffmpeg(f"{_PATTERN} {X264} {tagged}", tmp_path / "a.mkv")
    assert "side by side" in assert_refused(ffmpeg(f"-i {first} {options}", tmp_path / name))


def test_a_tag_in_hevc(tmp_path: Path) -> None:
    """No encoder here writes one, so the message of x264 is put before the first slice."""
    h264 = ffmpeg(f"{_PATTERN} {X264} -x264-params frame-packing=4", tmp_path / "a.h264").read_bytes()
    (message,) = (nal[1:] for nal in split(h264, None) if nal.startswith(b"\x06\x2d"))
    raw = ffmpeg(f"{_PATTERN} -c:v libx265 -preset ultrafast -x265-params log-level=none", tmp_path / "a.hevc")
    nals = split(raw.read_bytes(), None)
    first_slice = next(number for number, nal in enumerate(nals) if nal_type("hevc", nal) < HEVC_VPS)
    nals.insert(first_slice, bytes([HEVC_SEI_PREFIX << 1, 1]) + message)
    raw.write_bytes(join(nals, None))
    assert "top and bottom" in assert_refused(ffmpeg(f"-i {raw} -c copy", tmp_path / "a.mp4"))


def test_a_tag_that_starts_later_in_a_recording(tmp_path: Path) -> None:
    flat = ffmpeg(f"{_PATTERN} {X264}", tmp_path / "a.ts")
    stereo = ffmpeg(f"{_PATTERN} {X264} -x264-params frame-packing=4", tmp_path / "b.ts")
    assert "top and bottom" in assert_refused(joined(tmp_path / "joined.ts", flat, stereo))


@pytest.mark.parametrize("options", ["-metadata:s:v stereo_mode=mono", "-x264-params frame-packing=6"])
def test_a_tag_that_says_2d_is_no_reason(tmp_path: Path, options: str) -> None:
    clips, source = curated(ffmpeg(f"{_PATTERN} {X264} {options}", tmp_path / "a.mkv"))
    assert (len(clips), source["reason"]) == (1, None)


@pytest.mark.parametrize("options", ["-metadata:s:v stereo_mode=left_right", "-x264-params frame-packing=3"])
def test_the_command_in_the_message_gives_a_video_that_is_curated(tmp_path: Path, options: str) -> None:
    path, new = ffmpeg(f"{_PATTERN} {X264} {options}", tmp_path / "a.mkv"), tmp_path / "new.mp4"
    command = assert_refused(path).partition("for instance: ")[2]
    command = command.replace("FILE", str(path)).replace("NEW.mp4", str(new))
    subprocess.run(shlex.split(command), check=True, capture_output=True)
    (clip,), _ = curated(new)
    assert (clip.row["width"], clip.row["height"]) == (128, 64)
