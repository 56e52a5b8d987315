"""`clipmill sample` as people run it, its files read by another program."""

import shutil

import numpy as np
import pytest
import torch
from PIL import Image

from model import video_io
from model.commands import sample as sample_cli
from model.tasks import Interpolation, VideoModel
from model.tasks.camera_lora import add_lora, save_lora
from tests.model.commands.sample_command import QUICK, ffmpeg_frames, run, succeed


def test_the_seed_reproduces_the_file_bit_for_bit(work, tmp_path):
    common = ["image-to-video", "--model", work / "image-to-video", "--image", work / "a.png", "--steps", 2]
    files = []
    for i, seed in enumerate((7, 7, 8)):
        succeed(*common, "--size", "48x32", "--seed", seed, "-o", tmp_path / f"{i}.mp4")
        files.append((tmp_path / f"{i}.mp4").read_bytes())
    assert files[0] == files[1]
    assert files[0] != files[2]


def test_text_to_video_with_preview_and_contact_sheet(work, tmp_path):
    result = succeed(
        *["text-to-video", "--model", work / "text-to-video", "--prompt", "a dog", "--temporal-prompt", "zooming in"],
        *[
            *QUICK,
            "--preview",
            "--contact-sheet",
            "--decode-chunk",
            1,
            "--two-pass",
            "--offload",
            "-o",
            tmp_path / "v.mp4",
        ],
    )
    assert "v.preview.png: the video after 1, 2 steps" in result.output
    with Image.open(tmp_path / "v.preview.png") as preview, Image.open(tmp_path / "v.sheet.png") as sheet:
        assert preview.size == (4 * 50 + 2, 2 * 34 + 2)  # 2 steps x 4 frames
        assert sheet.size == (4 * 50 + 2, 34 + 2)
        last_row = np.array(preview)[36:70]
        assert np.abs(last_row.astype(int) - np.array(sheet)[2:36]).max() <= 2  # the last step's estimate is the video


def test_orbit_and_interpolation(work, tmp_path):
    succeed(
        "orbit", "--model", work / "orbit", "--image", work / "a.png", "--elevation", 20, *QUICK, "-o", tmp_path / "o"
    )
    assert len(list((tmp_path / "o").iterdir())) == 4
    images = ["--image", work / "a.png", "--image", work / "b.png"]
    succeed("interpolation", "--model", work / "interpolation", *images, *QUICK, "-o", tmp_path / "between")
    between = sorted((tmp_path / "between").iterdir())
    assert len(between) == 5
    expected = video_io.to_bytes(video_io.read_image(work / "b.png", (48, 32)))[0]
    assert np.array_equal(np.array(Image.open(between[4])), expected)
    # A clip at four times its rate: 3 frames at 10 fps become 9 at 40.
    clip = torch.cat([video_io.read_image(work / name, (48, 32)) for name in ("a.png", "b.png", "a.png")])
    video_io.write_video(clip, tmp_path / "clip.mp4", fps=10)
    result = succeed(
        *["interpolation", "--model", work / "interpolation", "--video", tmp_path / "clip.mp4"],
        *[*QUICK, "-o", tmp_path / "smooth.mp4"],
    )
    assert "9 frames of 48 x 32 at 40 fps" in result.output
    assert len(ffmpeg_frames(tmp_path / "smooth.mp4", 48, 32)) == 9


def test_a_film_is_interpolated_pair_by_pair(work, tmp_path, monkeypatch):
    """Its length is bounded by the disk alone, which is looked at first; the preview shows the pair at work."""
    clip = torch.stack([video_io.read_image(work / name, (48, 32))[0] for name in ("a.png", "b.png") * 3])
    film = video_io.write_video(clip, tmp_path / "film.mp4", fps=10)
    command = ["interpolation", "--model", work / "interpolation", "--video", film, *QUICK]
    read: list[int] = []
    frames, sampled = video_io.film_frames, Interpolation.__call__

    def counted(*arguments, **more):
        for i, frame in enumerate(frames(*arguments, **more)):
            read.append(i)
            yield frame

    def one_more(*arguments, **more):
        calls.append(len(read))
        return sampled(*arguments, **more)

    calls: list[int] = []
    monkeypatch.setattr(sample_cli, "film_frames", counted)
    monkeypatch.setattr(Interpolation, "__call__", one_more)
    result = succeed(*command, "--preview", "-o", tmp_path / "smooth.mp4")
    # A pair is sampled as soon as its two frames are read. The first frame is also read for the warning of a crop.
    assert calls == [3, 4, 5, 6, 7]
    assert "21 frames of 48 x 32" in result.output
    assert "the video after 1, 2 steps" in result.output
    with Image.open(tmp_path / "smooth.preview.png") as preview:
        assert preview.size == (4 * 50 + 2, 2 * 34 + 2)
    usage = shutil.disk_usage(tmp_path)
    free = 21 * 48 * 32 * 3 - 1
    monkeypatch.setattr(video_io.shutil, "disk_usage", lambda _: usage._replace(free=free))
    result = run(*command, "-o", tmp_path / "frames")
    assert "0.1 MB needed" in result.output
    assert len(calls) == 5
    succeed(*command, "--max-frames", 5, "-o", tmp_path / "frames")


def test_camera_lora_and_motion_score(work, tmp_path):
    model = VideoModel.load(work / "image-to-video")
    for p in add_lora(model.unet, name="zooming", rank=4):
        torch.nn.init.normal_(p, std=0.3)
    save_lora(model.unet, tmp_path / "zooming", name="zooming")
    common = ["image-to-video", "--model", work / "image-to-video", "--image", work / "a.png", *QUICK]
    succeed(*common, "-o", tmp_path / "plain")
    succeed(*common, "--lora", f"{tmp_path / 'zooming'}:0.8", "-o", tmp_path / "zoomed")
    succeed(*common, "--lora", f"{tmp_path / 'zooming'}:0", "-o", tmp_path / "zero")
    succeed(*common, "--motion-score", 4.0, "-o", tmp_path / "fast")
    frames = {p: (tmp_path / p / "0003.png").read_bytes() for p in ("plain", "zoomed", "zero", "fast")}
    assert frames["plain"] == frames["zero"]
    assert frames["plain"] != frames["zoomed"]
    assert frames["plain"] != frames["fast"]


def test_another_frame_count_warns(work, tmp_path):
    common = ["image-to-video", "--model", work / "image-to-video", "--image", work / "a.png", *QUICK]
    result = succeed(*common, "--frames", 6, "-o", tmp_path / "v")
    assert "warning: 6 frames asked for, but this model was trained for 4" in result.output


def test_bytes_survive_the_round_trip():
    array = np.arange(256, dtype=np.uint8).reshape(1, 16, 16, 1).repeat(3, 3)
    assert np.array_equal(video_io.to_bytes(video_io.from_bytes(array)), array)
    with pytest.raises(ValueError, match="even sizes"):
        video_io.write_video(torch.zeros(2, 3, 7, 8), "v.mp4", fps=7)
