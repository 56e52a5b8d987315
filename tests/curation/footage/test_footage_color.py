"""Scores, clips, exports and the loader see the colors that a player shows."""

from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pytest
from av import VideoFrame
from PIL import Image

from curation.clips.clip import Stretch
from curation.clips.frames import ClipFrames
from curation.scoring.finished_clip import FinishedClip
from curation.video.color import Color, to_rgb
from model.data.decode import read_clip
from tests.curation.clips.deliveries import cropped, retimed
from tests.curation.footage.footage_videos import X264, curated, decoded, ffmpeg
from tests.curation.inspected import key_frames
from tests.media import film
from tests.media.packaged import film_frames
from tests.sweeps import sweep

PATCHES = np.array([[200, 30, 30], [30, 180, 30], [30, 30, 200], [30, 30, 30], [225, 225, 225]], np.uint8)
X265 = "-c:v libx265 -preset ultrafast -x265-params log-level=none"
VP9 = "-c:v libvpx-vp9 -deadline realtime -cpu-used 8 -crf 10 -b:v 0"
UNTAGGED_HD = "-vf scale=1280:96:out_color_matrix=bt709,format=yuv420p,setparams=colorspace=unknown:range=unknown"


def patches(folder: Path, name: str, options: str, alpha: Any = 255) -> Path:
    """Half a second of five stripes."""
    row = np.column_stack([PATCHES, np.broadcast_to(alpha, 5)]).astype(np.uint8)
    Image.fromarray(np.tile(row.repeat(32, 0), (64, 1, 1))).save(folder / "patches.png")
    return ffmpeg(f"-loop 1 -framerate 12 -t 0.5 -i {folder}/patches.png {options}", folder / name)


def views(clip: FinishedClip) -> dict[str, np.ndarray]:
    """The first frame as each consumer gets it. Files are read by PyAV alone, which goes by their tags."""
    data, row = bytes(clip.data), clip.row
    size = row["width"], row["height"]
    (exported,) = retimed(data, [Stretch(0, 1)], rate_fps=12, size=size, sound=False)
    narrower = cropped(data, (0, 0, size[0] - 2, size[1]))
    random = np.random.default_rng(0)
    return {
        "key frame": key_frames(clip)[0],
        "small frame": ClipFrames(data).rgb(2, 128)[0][0],
        "frame for CLIP": ClipFrames(data).colored_key_frames(288, None, None)[0][0],
        "loader": read_clip(data, 2, size[::-1], rates_fps=(1, 60), choose=random, crop=None, whole=True).pixels[0],
        "export": decoded(exported)[0].to_ndarray(format="rgb24"),
        "re-encoded shard": decoded(narrower)[0].to_ndarray(format="rgb24"),
        "stored": decoded(data)[0].to_ndarray(format="rgb24"),
    }


def assert_shows(path: Path, expected: Any, **settings: Any) -> list[FinishedClip]:
    clips, row = curated(path, **settings)
    assert clips, row["message"]
    for name, image in views(clips[0]).items():
        found = image[len(image) // 2, image.shape[1] * np.arange(1, 10, 2) // 10]
        assert np.abs(found.astype(int) - expected).max() <= 6, f"{name}: {found.tolist()}"
    return clips


@sweep(
    {
        "mode": ["smart", "exact"],
        "name, codec": [
            ("a.mp4", X264),
            ("a.ts", X264),
            ("a.mkv", X265),
            ("a.webm", VP9),
            ("a.mp4", "-c:v libaom-av1 -usage realtime -cpu-used 8 -crf 10"),
            ("a.avi", "-c:v mpeg4 -q:v 2"),
        ],
    }
)
def test_untagged_hd_is_bt709(tmp_path: Path, name: str, codec: str, mode: str) -> None:
    assert_shows(patches(tmp_path, name, f"{UNTAGGED_HD} {codec}"), PATCHES, mode=mode)


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("untagged_sd.mp4", f"-pix_fmt yuv420p {X264}"),
        ("601_hd.mp4", f"-vf scale=1280:96 -pix_fmt yuv420p -colorspace smpte170m {X264}"),
        ("full.mkv", "-vf scale=out_range=pc,format=yuv444p12le -color_range pc -c:v ffv1"),
        ("411.mkv", "-pix_fmt yuv411p -c:v ffv1"),
        ("mjpeg_hd.avi", "-vf scale=1280:96 -pix_fmt yuvj422p -c:v mjpeg -q:v 2"),
        ("packed.avi", "-pix_fmt yuyv422 -c:v rawvideo"),
        ("rgb_hd.mp4", "-vf scale=1280:96 -c:v libx264rgb -preset ultrafast"),
        ("rgb48.mov", "-pix_fmt rgb48be -c:v png"),
        ("palette.gif", "-vf split[a][b];[a]palettegen[p];[b][p]paletteuse"),
        ("palette.mov", "-vf split[a][b];[a]palettegen[p];[b][p]paletteuse -c:v png"),
    ],
)  # fmt: skip
def test_pixel_formats_keep_their_colors(tmp_path: Path, name: str, options: str) -> None:
    assert_shows(patches(tmp_path, name, options), PATCHES)


@pytest.mark.parametrize(("name", "options"), [("a.mov", "gray -c:v png"), ("a.mkv", "gray16le -c:v ffv1")])
def test_gray_keeps_its_levels(tmp_path: Path, name: str, options: str) -> None:
    assert_shows(patches(tmp_path, name, f"-pix_fmt {options}"), PATCHES @ np.array([[0.299], [0.587], [0.114]]))


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("prores.mov", "-pix_fmt yuva444p10le -c:v prores_ks -profile:v 4444"),
        ("animation.mov", "-c:v qtrle"),
        ("ffv1.mkv", "-pix_fmt yuva420p -c:v ffv1"),
        ("vp9.webm", f"-pix_fmt yuva420p {VP9}"),
        ("vp8.webm", "-pix_fmt yuva420p -c:v libvpx -auto-alt-ref 0 -crf 4 -b:v 1M"),
        ("a.apng", "-vf noise=c0s=1:c0f=t"),
    ],
)
def test_transparency_is_shown_over_black(tmp_path: Path, name: str, options: str) -> None:
    alpha = np.array([255, 0, 128, 255, 64])
    assert_shows(patches(tmp_path, name, options, alpha), PATCHES * alpha[:, None] / 255)


def saturation_and_highlights(image: np.ndarray) -> tuple[float, float]:
    hsv = cv2.cvtColor(np.ascontiguousarray(image), cv2.COLOR_RGB2HSV)
    return float(hsv[..., 1].mean()), float(np.percentile(hsv[..., 2], 99))


@pytest.mark.parametrize(
    ("kind", "target", "name", "codec"),
    [
        ("hlg", "p=bt2020:t=arib-std-b67:m=bt2020nc", "a.mov", X265),
        ("pq", "p=bt2020:t=smpte2084:m=bt2020nc", "a.mov", X265),
        ("pq", "p=bt2020:t=smpte2084:m=bt2020nc", "a.webm", VP9),  # only the container has the transfer function
        ("bt2020", "p=bt2020:t=bt709:m=bt2020nc", "a.mp4", X264),
        ("p3", "p=smpte432:t=bt709:m=bt709", "a.mp4", X264),
    ],
)
def test_hdr_looks_like_its_sdr_version(tmp_path: Path, kind: str, target: str, name: str, codec: str) -> None:
    tags = "setparams=colorspace=bt709:color_primaries=bt709:color_trc=bt709:range=tv"
    sdr = ffmpeg(f"-i {film('bikes.mp4')} -frames:v 8 -vf scale=192:108,{tags} {X264} -crf 8", tmp_path / "sdr.mp4")
    convert = f"zscale=t=linear,format=gbrpf32le,zscale={target}:r=tv:npl=203,format=yuv420p10le"
    hdr = ffmpeg(f"-i {sdr} -vf {convert} {codec} -crf 8", tmp_path / name)
    (plain,), (clip,) = (curated(each)[0] for each in (sdr, hdr))
    assert (plain.row["tone_mapping"], clip.row["tone_mapping"]) == ("none", kind)
    assert Color.of(decoded(clip.data)[0]).tone_mapping == kind, "the stored clip stays as it is"
    expected, found = views(plain), views(clip)
    for view in found.keys() - {"stored"}:
        wanted = saturation_and_highlights(expected[view])
        assert saturation_and_highlights(found[view]) == pytest.approx(wanted, rel=0.12), view
        assert np.abs(found[view].astype(int) - expected[view]).mean() < 4, view


@pytest.mark.parametrize("accurate", [True, False])
def test_hdr_has_the_same_colors_at_every_size(accurate: bool) -> None:
    frame = VideoFrame.from_ndarray(film_frames("bikes.mp4", 1)[0]).reformat(160, 96, "yuv420p10le")
    Color(colorspace=9, color_primaries=9, color_trc=18).tag(frame)  # HLG
    sizes = [(80, 48), (81, 48), (160, 96), (213, 96), (214, 96), (320, 192)]
    means = [to_rgb(frame, *size, accurate=accurate).mean(axis=(0, 1)) for size in sizes]
    assert np.ptp(means, axis=0).max() < 2


def test_highlights_above_white_keep_their_order(tmp_path: Path) -> None:
    """PQ levels of about 100, 200, 400, 1000 and 4000 nits."""
    steps = "geq=lum='if(lt(X,32),509,if(lt(X,64),571,if(lt(X,96),636,if(lt(X,128),723,855))))':cb=512:cr=512"
    source = f"-f lavfi -i color=s=160x64:d=0.4,format=yuv420p10le,{steps}"
    (clip,), _ = curated(ffmpeg(f"{source} -color_trc smpte2084 {X264} -qp 0", tmp_path / "a.mp4"))
    levels = key_frames(clip)[0][32, 16::32, 1].astype(int)
    assert (np.diff(levels) > 0).all(), levels
    assert levels[0] == pytest.approx(255 * (100 / 203) ** (1 / 2.4), abs=3)


def test_a_color_encoding_that_would_come_out_wrong_is_refused(tmp_path: Path) -> None:
    _, row = curated(patches(tmp_path, "a.mp4", f"-pix_fmt yuv420p -colorspace ycgco {X264}"))
    assert (row["status"], row["reason"]) == ("failed", "unsupported_color")
    assert "YCgCo" in row["message"]
