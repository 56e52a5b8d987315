"""A small film of every kind that clips are cut out of."""

import dataclasses
import subprocess
from collections.abc import Callable
from fractions import Fraction
from pathlib import Path

from curation.cuts.cut import Cut
from curation.video.info import VideoInfo
from tests.media import Join, Labels, Shot, make_film

SHOTS = [Shot("bikes.1", 40), Shot("bunny", 45, start=20), Shot("bikes.3", 35)]
JOINS = [Join("hard"), Join("dissolve", 6)]
SIZE = (130, 74)  # neither a multiple of 16 nor 4:3


def _ten_bit_vp9(path: Path) -> Labels:
    """By ffmpeg's own encoder: the one that PyAV carries knows 8 bits alone, so nothing of this film can be spliced."""
    made = make_film(path.with_suffix(".mp4"), SHOTS, JOINS, size=SIZE, gop=25, ten_bit=True)
    options = "-c:v libvpx-vp9 -pix_fmt yuv420p10le -deadline realtime -cpu-used 8 -g 25 -crf 31 -b:v 0"
    command = ["ffmpeg", "-v", "error", "-i", str(made.path), *options.split(), str(path)]
    subprocess.run(command, check=True)
    return dataclasses.replace(made, path=path)


FILMS: dict[str, Callable[[Path], Labels]] = {
    "h264.mp4": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=25, audio_s=4.6),
    "h264_b5.mp4": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=16, bframes=5, audio_s=9.0),
    "h264_no_b.mkv": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=25, bframes=0, audio_s=2.0),
    "h264_open.mp4": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=20, open_gop=True, bframes=4),
    "h264_one_key.mp4": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=None),
    "h264_10_bit.mp4": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=25, ten_bit=True),
    "h264_vfr.mp4": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=25, vfr=True, audio_s=9.0),
    "h264_rotated.mp4": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=25, rotation=90),
    "h264_anamorphic.mp4": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=25, sar=Fraction(4, 3)),
    "h264_ntsc.mp4": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=25, rate=Fraction(30000, 1001)),
    "h264_late.ts": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=25, start_s=3.2, audio_s=4.6),
    "h264_late.mkv": lambda path: make_film(path, SHOTS, JOINS, size=SIZE, gop=25, start_s=2.0, audio_s=4.6),
    "hevc.mp4": lambda path: make_film(path, SHOTS, JOINS, codec="libx265", size=SIZE, gop=25),
    "hevc_open.mp4": lambda path: make_film(
        path, SHOTS, JOINS, codec="libx265", size=SIZE, gop=20, open_gop=True, bframes=4
    ),
    "hevc_open_10_bit.mkv": lambda path: make_film(
        path, SHOTS, JOINS, codec="libx265", size=SIZE, gop=20, open_gop=True, ten_bit=True
    ),
    "hevc.ts": lambda path: make_film(path, SHOTS, JOINS, codec="libx265", size=SIZE, gop=20, open_gop=True),
    "vp9.webm": lambda path: make_film(path, SHOTS, JOINS, codec="libvpx-vp9", size=SIZE, gop=25, audio_s=4.6),
    "vp9_10_bit.webm": _ten_bit_vp9,
    "av1.mp4": lambda path: make_film(path, SHOTS, JOINS, codec="libsvtav1", size=SIZE, gop=25),
    "av1_10_bit.mp4": lambda path: make_film(path, SHOTS, JOINS, codec="libsvtav1", size=SIZE, gop=25, ten_bit=True),
    "mpeg4.mp4": lambda path: make_film(path, SHOTS, JOINS, codec="mpeg4", size=SIZE, gop=25, bframes=2),
    "mpeg4.avi": lambda path: make_film(path, SHOTS, JOINS, codec="mpeg4", size=SIZE, gop=25, bframes=2),
}


Made = Callable[[str], tuple[VideoInfo, list[Cut]]]


def as_cut(info: VideoInfo, start: int, end: int) -> Cut:
    return Cut(end, float(info.times_s[end]), "hard" if start == end else "gradual", start, end, 1.0, 1.0)
