"""The rendered world: its corpus, and the tracker on real clips and on wrong ones."""

import csv
from dataclasses import replace

import cv2
import numpy as np
import pytest
import torch
from click.testing import CliRunner

from model.commands.world import world
from model.network.unet import UNetConfig, VideoUNet
from model.tasks.video_model import VideoModel
from model.training.run import run
from model.training.run_file.config_file import parse_config
from model.video_io import film_frames, to_bytes
from model.world.corpus import FPS, SEEN, SUBJECTS, UNSEEN, Shot, Subject, _with_bars, _with_logo, edited_video
from model.world.judge import COPY_RATIO, TrainingClips, rendered_like, track
from tests.benchmarks.studies.paper_network import camera_move
from tests.model.training.training_shards import encode, write_shard

RED = Subject("red", "triangle", "left")


def small(frames):
    """Four frames at the size and the rate that the mini run trains on."""
    return np.stack([cv2.resize(frame, (16, 16), interpolation=cv2.INTER_AREA) for frame in frames[:10:3]])


def shot(subject=RED, seed=0, **changes):
    return replace(Shot.random(np.random.default_rng(seed), subject), **changes).frames()


def test_the_tracker_reads_every_subject_and_finds_no_flaw():
    for seed, subject in enumerate(SUBJECTS):
        seen = track(small(shot(subject, seed)))
        assert (seen.color, seen.shape, seen.direction) == subject
        assert not any([seen.has_cut, seen.is_still, seen.has_bars, seen.has_logo])


def test_the_tracker_is_not_fooled_by_wrong_clips():
    video, random = small(shot()), np.random.default_rng(0)
    assert track(video[::-1]).direction == "right"
    assert track(video[[0, 2, 1, 3]]).direction is None
    still = track(small(shot(travel=0)))
    assert (still.direction, still.is_still) == (None, True)
    cut = track(np.concatenate([video[:2], small(shot(RED._replace(color="blue")))[2:]]))
    assert (cut.color, cut.has_cut) == (None, True)
    assert track(random.permuted(video.reshape(4, -1, 3), axis=1).reshape(video.shape)).shape is None
    for nothing in (np.full_like(video, 70), random.integers(256, size=video.shape, dtype=np.uint8)):
        seen = track(nothing)
        assert (seen.color, seen.shape, seen.direction) == (None, None, None)
    assert track(small(list(map(_with_bars, shot())))).has_bars
    assert track(small(list(map(_with_logo, shot())))).has_logo


@pytest.mark.parametrize(("camera", "moved"), [("static", (0, 0)), ("pan", (0.28, 0)), ("zoom", (0, 0.42))])
def test_the_tracker_measures_the_camera(camera, moved):
    assert camera_move(small(shot(camera=camera))) == pytest.approx(moved, abs=0.06)


def test_the_list_names_the_shots_of_the_rendered_videos_and_no_unseen_subject(tmp_path):
    assert CliRunner().invoke(world, ["render", str(tmp_path), "--videos", "1", "--seed", "3"]).exit_code == 0
    rows = list(csv.DictReader((tmp_path / "videos.csv").read_text().splitlines()))
    frames, truth = to_bytes(torch.stack(list(film_frames(tmp_path / "00000.mp4")))), edited_video(3, 0)
    assert [row["caption"] for row in rows] == [row.caption for row in truth.rows]
    assert not {row["caption"] for row in rows} & {each.caption for each in UNSEEN}
    for row, planted in zip(rows, truth.shots, strict=True):
        seen = track(frames[round(float(row["start"]) * FPS) : round(float(row["end"]) * FPS) : 4])
        assert (seen.color, seen.shape, seen.is_still) == (*planted.subject[:2], planted.travel == 0)


def test_rendering_refuses_a_folder_of_other_files(tmp_path):
    (tmp_path / "videos.csv").write_text("mine")
    assert "holds other files" in CliRunner().invoke(world, ["render", str(tmp_path)]).stderr
    assert (tmp_path / "videos.csv").read_text() == "mine"


@pytest.mark.parametrize(("groups", "is_heard"), [(4, True), (32, False)])
def test_a_narrow_network_hears_the_frame_rate_only_with_fewer_groups(groups, is_heard):
    torch.manual_seed(0)
    unet = VideoUNet(UNetConfig.mini(norm_groups=groups))
    for parameter in (each for each in unet.parameters() if each.ndim > 1):
        torch.nn.init.normal_(parameter, std=0.05)
    inputs = torch.randn(1, 2, 8, 8, 8), 0.0, torch.randn(1, 1, 32)
    slow, fast = (unet(*inputs, torch.tensor([[fps, 127.0, 0.0]])) for fps in (2, 5))
    assert ((slow - fast).abs().max() > 1e-4) == is_heard


def test_the_mini_network_hears_the_prompt_without_its_transformer():
    torch.manual_seed(0)
    unet = VideoUNet(UNetConfig.mini())
    for name, parameter in unet.named_parameters():
        if parameter.ndim > 1 and "attentions" not in name:  # whose last layer stays zero
            torch.nn.init.normal_(parameter, std=0.05)
    latents, scalars = torch.randn(1, 2, 8, 8, 8), torch.tensor([[3.0, 127.0, 0.0]])
    one, other = (unet(latents, 0.0, torch.randn(1, 1, 32), scalars) for _ in range(2))
    assert (one - other).abs().max() > 1e-4


@pytest.mark.long
def test_the_judge_credits_an_untrained_model_with_nothing_and_knows_a_copy(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    clips = [(f"clip{n}", encode(shot(each, n)), {}, each.caption) for n, each in enumerate([RED, RED, SEEN[0]])]
    write_shard(tmp_path / "0.tar", clips)
    text = r"""{output: run, data: {shards: [0.tar], workers: 0}, saving: {validate_every: 0},
        model: {size: mini, autoencoder: haar-1x4, text_encoder: words}, compute: {precision: fp32},
        stages: [{preset: video-320, frames: 4, height: 16, width: 16, fps: [3, 4], steps: 1, global_batch: 1,
                  trainable: conv_out\..*}]}"""
    (tmp_path / "run.yaml").write_text(text)
    assert "run `clipmill train run.yaml` first" in CliRunner().invoke(world, "judge run.yaml").stderr
    model = VideoModel.load(directory := run(parse_config(text)))
    assert (model.autoencoder.scaling_factor, model.unet.config.pooled_context) == (4, True)
    replace(model.description, steps=1).save(directory)
    done = CliRunner().invoke(world, "judge run.yaml --repeats 1")
    assert done.exit_code == 0, done.output
    assert "36 videos of prompts that were rendered: color 0%, shape 0%, direction 0%" in done.stdout
    assert (tmp_path / "judged/index.html").read_text().count("<figure>") == len(SUBJECTS)
    trained = TrainingClips(parse_config(text), model)
    assert trained.nearest(rendered_like(model, RED, np.random.default_rng(0))).ratio < COPY_RATIO
    assert trained.nearest(rendered_like(model, RED, np.random.default_rng(9))).ratio > COPY_RATIO
