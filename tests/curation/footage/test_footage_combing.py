"""Combing in a video that is marked progressive is repaired, clip by clip; fine patterns are left alone."""

from pathlib import Path

import numpy as np
import pytest

from curation.scoring.finished_clip import FinishedClip
from tests.curation.clips.clip_proof import psnr
from tests.curation.footage.footage_videos import curated, decoded, ffmpeg
from tests.media import Join, Shot, make_film

_X264 = "-c:v libx264 -preset veryfast -crf 14"
_UNFLAGGED = "setfield=prog,settb=1001/30000,setpts=N -r 30000/1001"


@pytest.fixture(scope="module")
def two_shots(tmp_path_factory: pytest.TempPathFactory) -> Path:
    shots = [Shot("bikes.1", 50, move="pan"), Shot("bunny", 50, move="pan", seed=2)]
    return make_film(tmp_path_factory.mktemp("combing") / "a.mp4", shots, [Join()], size=(192, 128)).path


def images(data: bytes) -> list[np.ndarray]:
    return [frame.to_ndarray() for frame in decoded(data)]


def closeness(clips: list[FinishedClip], originals: list[np.ndarray]) -> float:
    """Mean PSNR of the clips' frames, one after the other."""
    shown = [image for clip in clips for image in images(clip.data)]
    return float(np.mean([psnr(*pair) for pair in zip(shown, originals, strict=True)]))


@pytest.mark.parametrize(
    ("order", "name", "encoder", "detector"),
    [
        ("tff", "a.mp4", _X264, "cascade"),
        ("bff", "a.mp4", _X264, "cascade"),
        ("bff", "a.mp4", f"{_X264} -b_strategy 0", "paper"),
        pytest.param(
            "tff", "a.webm", "-c:v libvpx-vp9 -deadline realtime -b:v 0 -crf 10", "cascade", marks=pytest.mark.long
        ),
        ("bff", "a.mkv", f"{_X264} -field_order tt", "cascade"),
    ],
)
def test_the_first_field_becomes_the_frame(
    two_shots: Path, tmp_path: Path, order: str, name: str, encoder: str, detector: str
) -> None:
    path = ffmpeg(f"-i {two_shots} -vf interlace=scan={order}:lowpass=0,{_UNFLAGGED} {encoder}", tmp_path / name)
    clips, source = curated(path, detector=detector)
    assert ([clip.row["scan"] for clip in clips], source["reason"]) == (["deinterlaced"] * 2, "interlaced")
    originals = images(two_shots.read_bytes())
    woven = np.mean([psnr(*pair) for pair in zip(images(path.read_bytes()), originals[::2], strict=True)])
    assert closeness(clips, originals[::2]) > max(woven, closeness(clips, originals[1::2])) + 3


def test_copied_clips_are_labelled_interlaced(two_shots: Path, tmp_path: Path) -> None:
    path = ffmpeg(f"-i {two_shots} -vf interlace,{_UNFLAGGED} {_X264} -g 25", tmp_path / "a.mp4")
    assert {clip.row["scan"] for clip in curated(path, mode="keyframe")[0]} == {"interlaced"}


def test_only_the_combed_shot_is_deinterlaced(two_shots: Path, tmp_path: Path) -> None:
    parts = "split[a][b];[a]trim=end_frame=50[p];[b]trim=start_frame=50,interlace[i];[p][i]concat"
    path = ffmpeg(f"-i {two_shots} -filter_complex {parts},{_UNFLAGGED} {_X264}", tmp_path / "a.mp4")
    clips, _ = curated(path)
    assert [(clip.row["scan"], clip.row["copied_s"] > 0) for clip in clips] == [
        ("progressive", True),
        ("deinterlaced", False),
    ]


@pytest.mark.parametrize("first", ["top", "bottom"])
def test_telecine_is_undone(two_shots: Path, tmp_path: Path, first: str) -> None:
    path = ffmpeg(f"-i {two_shots} -vf telecine=first_field={first},{_UNFLAGGED} {_X264}", tmp_path / "a.mp4")
    clips, source = curated(path)
    assert [(clip.row["scan"], clip.row["frames"]) for clip in clips] == [("detelecined", 50)] * 2
    assert (source["reason"], clips[0].row["rate_fps"]) == ("telecined", pytest.approx(24000 / 1001))
    assert closeness(clips, images(two_shots.read_bytes())) > 35


@pytest.mark.parametrize(
    "luma",
    [
        "lum(X,Y)*(1-0.5*mod(Y,2))",  # scanlines over moving video
        "if(lt(X,96),40+160*mod(Y,2),lum(X,Y))",  # still stripes beside it
        "40+160*mod(Y+N,2)",  # stripes that scroll by a row
        "128+90*sin(2.9*Y+X/30+N/3)",  # blinds, slightly tilted, in a tilt
        "if(lt(abs(X-3*N),25),30,40+160*mod(Y,2))",  # something passes in front of stripes
        "lum(X,Y)/2+100*random(0)",  # heavy grain
    ],
)
def test_fine_patterns_are_not_combing(two_shots: Path, tmp_path: Path, luma: str) -> None:
    path = ffmpeg(f"-i {two_shots} -frames:v 50 -vf geq=lum='{luma}':cb=128:cr=128 {_X264}", tmp_path / "a.mp4")
    assert {clip.row["scan"] for clip in curated(path)[0]} == {"progressive"}


def test_a_slow_tilt_over_fine_texture_is_not_combing(tmp_path: Path) -> None:
    """Texture as sharp as rows can hold, which moves by 0.8 rows a frame."""
    texture = np.random.default_rng(0).integers(0, 255, (200, 160)).repeat(5, axis=0)
    frames = [texture[4 * number :][: 5 * 128].reshape(128, 5, 160).mean(1) for number in range(50)]
    (tmp_path / "a.gray").write_bytes(np.array(frames, np.uint8).tobytes())
    raw = f"-f rawvideo -pix_fmt gray -s 160x128 -i {tmp_path / 'a.gray'}"
    path = ffmpeg(f"{raw} -pix_fmt yuv420p {_X264}", tmp_path / "a.mp4")
    assert {clip.row["scan"] for clip in curated(path)[0]} == {"progressive"}
