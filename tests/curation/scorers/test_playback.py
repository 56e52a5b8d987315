"""Freeze frames, boomerangs, loops and flicker are found in real footage, and what only resembles them is not."""

import subprocess

import numpy as np
import pytest
from click.testing import CliRunner

import clipmill
from curation.rules import presets
from curation.scorers.flaws.in_time import MAX_FLICKER, time_flaws
from pipelines.commands.main import main
from tests.curation.scorers.test_quality import SHOTS, luma
from tests.pipelines.job.in_process import in_process

FPS, ALL = 25.0, list(range(50))
TIME, DOWN = np.arange(50)[:, None, None], np.arange(72)[:, None]


def measured(shot, order=ALL, gain=1.0):
    frames = luma(*shot, 1, (128, 72))[order] * gain
    noise = np.random.default_rng(0).normal(0, 0.5, frames.shape)  # as coding adds to a copy that moves
    noise[1:][np.diff(order) == 0] = 0
    return time_flaws(np.clip(frames + noise, 0, 255).round().astype(np.uint8), FPS)


@pytest.mark.parametrize("shot", SHOTS)
@pytest.mark.parametrize(
    ("order", "reason"),
    [
        (ALL + [49] * 40, "a freeze frame"),
        (ALL + ALL[::-1], "reversed playback"),
        (ALL + ALL[-2::-1], "reversed playback"),
        (ALL * 2, "a loop"),
    ],
)
def test_all_after_the_first_pass_is_flawed(shot, order, reason):
    found = measured(shot, order)
    assert {flaw.reason for flaw in found.flawed} == {reason}
    flawed = {frame for flaw in found.flawed for frame in flaw.frames}
    assert len(flawed ^ set(range(50, len(order)))) <= 2
    assert found.replayed == len(flawed) / len(order)


@pytest.mark.parametrize("shot", SHOTS)
@pytest.mark.parametrize(
    "gain",
    [1 + 0.1 * np.sin(1.7 * TIME), 0.9 + 0.1 * np.sin(DOWN / 4 + TIME), 0.9 + 0.1 * np.sin(np.arange(128) / 7 + TIME)],
)
def test_flicker_and_bands_in_both_directions(shot, gain):
    found = measured(shot, gain=gain)
    assert found.flicker > MAX_FLICKER == presets.read("clean")["rules"]["flicker"]["max"]
    assert [flaw.reason for flaw in found.flawed] == ["flicker"]


@pytest.mark.parametrize("shot", SHOTS)
@pytest.mark.parametrize(
    "look_alike",
    [
        {},
        {"order": np.repeat(ALL, 3)},
        {"order": [0] * 60},
        {"order": np.repeat([0, 5, 10, 5] * 8, 3)},
        {"gain": 1 - TIME / 60},
        {"gain": np.where(abs(TIME - 20) < 2, 1.6, 1)},
        {"order": [0]},
    ],
    ids=["as it is", "on threes", "a still image", "three drawings in turn", "a fade", "a flash", "one frame"],
)
def test_what_only_resembles_a_flaw_is_none(shot, look_alike):
    assert measured(shot, **look_alike).flawed == []


def test_regular_flicker_over_a_still_scene_is_not_also_a_replay():
    found = measured(SHOTS[0], [0] * 100, 1 + 0.2 * np.sin(np.arange(100)[:, None, None] * np.pi / 12))
    assert ({flaw.reason for flaw in found.flawed}, found.replayed) == ({"flicker"}, 0)


def test_a_freeze_frame_is_found_after_motion_with_a_short_pause():
    order = [*ALL[:35], 34, 34, *ALL[35:], *[49] * 40]
    assert [flaw.reason for flaw in measured(SHOTS[0], order).flawed] == ["a freeze frame"]


def test_a_scene_that_comes_to_rest_before_a_fixed_camera_is_no_freeze_frame():
    frames = luma(*SHOTS[0], 1, (128, 72))[ALL + [49] * 40]
    noisy = frames + np.random.default_rng(0).normal(0, 0.3, frames.shape)
    assert time_flaws(noisy.clip(0, 255).round().astype(np.uint8), FPS).flawed == []


@pytest.mark.long
def test_a_job_trims_a_freeze_frame_and_drops_a_short_boomerang(tmp_path):
    frames = luma("bigbuckbunny.mp4", 30, 1), luma("bigbuckbunny.mp4", 80, 1), luma("bikes.mp4", 137, 1)
    videos = {
        "freeze": np.concatenate(frames[:2])[[*range(60), *[59] * 40]],
        "boomerang": frames[2][ALL[:35] + ALL[34::-1]],
    }
    for name, video in videos.items():
        command = "ffmpeg -v error -f rawvideo -pix_fmt gray -s 512x288 -r 25 -i - -pix_fmt yuv420p -preset veryfast"
        subprocess.run([*command.split(), tmp_path / f"{name}.mp4"], input=video.tobytes(), check=True)
    with in_process():
        clipmill.curate(sorted(tmp_path.glob("*.mp4")), tmp_path / "out", preset="clean", progress=False)
    boomerang, freeze = sorted(clipmill.open(tmp_path / "out"), key=lambda clip: clip.source_uri)
    assert boomerang.replayed == pytest.approx(0.5, abs=0.03)
    assert [clip.clip_id for clip in clipmill.open(tmp_path / "out", "default")] == [freeze.clip_id]
    assert (freeze.clean_start_frame, freeze.clean_reason, freeze.replayed) == (0, "a freeze frame", 0)
    assert freeze.clean_end_frame == pytest.approx(60, abs=1)
    listed = CliRunner().invoke(main, ["browse", str(tmp_path / "out"), "--verdict", "trimmed"]).output
    assert "freeze.mp4" in listed
    assert "boomerang.mp4" not in listed
