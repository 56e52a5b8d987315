"""The frames that stages share: right pictures at the right times, each stretch decoded once."""

import subprocess
from collections.abc import Sequence
from fractions import Fraction
from pathlib import Path

import numpy as np
import pytest

from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.curation.inspected import small_frames
from tests.media import Shot, film, make_film

pytestmark = pytest.mark.quick
SHOTS = (Shot("bikes.1", 40), Shot("bunny", 40))


def by_ffmpeg(path: Path, number: int, like: Sequence[np.ndarray]) -> list[np.ndarray]:
    """One frame as ffmpeg shows it (turned upright), RGB, at the size of each of these pictures."""
    command, raw = ["ffmpeg", "-v", "error", "-i", str(path)], [path.with_name(f"{k}.raw") for k in range(len(like))]
    for picture, output in zip(like, raw, strict=True):
        height, width = picture.shape[:2]
        command += ["-vf", f"select=eq(n\\,{number}),scale={width}:{height}:flags=area", "-frames:v", "1"]
        command += ["-f", "rawvideo", "-pix_fmt", "rgb24", str(output)]
    subprocess.run(command, check=True)
    return [np.fromfile(output, np.uint8).reshape(picture.shape) for picture, output in zip(like, raw, strict=True)]


@pytest.mark.parametrize(
    "encoding",
    [
        {},
        {"rotation": 90},
        {"rotation": 270, "sar": Fraction(4, 3)},
        {"flipped": True},
        {"rotation": 90, "flipped": True},
        {"rotation": 180, "flipped": True},
        {"rotation": 270, "flipped": True},
        {"codec": "libx265", "ten_bit": True},
        {"codec": "libvpx-vp9"},
    ],
)
def test_small_and_full_pictures_look_as_ffmpeg_shows_them(tmp_path: Path, encoding: dict[str, object]) -> None:
    name = "film.webm" if encoding.get("codec") == "libvpx-vp9" else "film.mp4"
    path = make_film(tmp_path / name, [Shot("bikes.1", 6), Shot("bunny", 8)], **encoding).path  # type: ignore[arg-type]
    info = probe(path)
    frames = FilmFrames(info)
    (small,) = small_frames(info, [10], 90)
    ((_, full),) = frames.full([int(info.pts[10])])
    assert full.shape[1::-1] == info.display_size
    assert min(small.shape[:2]) == 90
    for picture, expected in zip((small, full), by_ffmpeg(path, 10, (small, full)), strict=True):
        assert np.abs(picture.astype(int) - expected).mean() < 4
        assert np.abs(picture.astype(int) - expected[::-1, ::-1]).mean() > 20  # the measure can tell


def test_grids_nest_and_keep_the_rate() -> None:
    frames = FilmFrames(probe(film("bikes.mp4")))
    one, two, four = (set(frames.grid(rate).tolist()) for rate in (1.0, 2.0, 4.0))
    assert one < two < four
    assert (len(one), len(two), len(four)) == (11, 21, 41)


def test_a_pass_leaves_out_what_its_frames_do_not_refer_to(tmp_path: Path) -> None:
    info = probe(make_film(tmp_path / "a.mp4", (Shot("bikes.1", 120),)).path)
    frames, whole = FilmFrames(info), dict(FilmFrames(info).full(info.pts))
    shown = dict(frames.full(info.pts[[0, 59, 119]]))
    assert (len(whole), len(shown)) == (120, 3)
    assert all(np.array_equal(image, whole[pts]) for pts, image in shown.items())
    assert frames.decoded_frames < 55, "half of the B-frames that others refer to are for other B-frames"


def test_stream_gives_every_frame_once_at_any_size() -> None:
    info = probe(film("carphone_pristine.mp4"))
    seen = [(number, picture.shape) for number, picture in FilmFrames(info).stream(size=(48, 27))]
    assert seen == [(number, (27, 48, 3)) for number in range(info.frames)]
