"""Wan learns the rendered world, and the LoRA of `train recipe --from` learns a new color, in both families.

These are tiny models, trained here on rendered shots without curation. `pytest -s` prints the figures.
"""

import colorsys
from dataclasses import replace
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
import torch
from click.testing import CliRunner
from PIL import Image

from curation.dataset.trigger_word import with_trigger
from model.commands.train import train
from model.families.wan.lora import read_adapters
from model.families.wan.model import WanModel
from model.families.wan.published import ClipShape
from model.tasks.camera_lora import LoraAdapters
from model.tasks.video_model import VideoModel
from model.training.run import run
from model.training.run_file.config_file import parse_config
from model.training.tools.precompute import precompute
from model.video_io import to_bytes
from model.world.corpus import COLORS, SEEN, SUBJECTS, UNSEEN, Shot, Subject
from model.world.judge import Sample, right_fractions, sample_subjects, track
from tests.benchmarks.harness import timed
from tests.benchmarks.studies.rendered_clips import STORED_PX, resized, shard_of
from tests.model.training.test_training_recipe import decide
from tests.model.world.small_wan import write_small_wan

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600), pytest.mark.xdist_group("learning")]

CPU = torch.device("cpu")
NEW_COLOR, NEW_RGB = "magenta", (235, 50, 235)
NEW_SUBJECTS = [each._replace(color=NEW_COLOR) for each in SUBJECTS if each.color == "red"]
CLIPS, NEW_CLIPS = 432, 48
TRIGGER = "mystyle"
HEAD = """
output: {output}
data: {{shards: [{shards}], workers: 0}}
compute: {{precision: fp32, checkpointing: none, micro_batch: {micro_batch}, exact: false}}
saving: {{every: 10000, every_minutes: 0, validate_every: 0, log_every: 100}}
"""
SMALL = "height: 16, width: 16, optimizer: muon, beta2: 0.99, schedule: linear, warmup_steps: 20, ema_decay: 0"
WAN = f"""
model: {{family: wan, start: START}}
stages:
  - {{name: world, task: text_to_video, frames: 5, fps: [4, 4], {SMALL},
     steps: 1000, global_batch: 16, learning_rate: 0.005, p_mean: 0.7, p_std: 1.0}}
"""
SVD = f"""
model: {{size: mini, autoencoder: haar-1x4, text_encoder: words}}
stages:
  - {{name: images, task: text_to_video, frames: 1, {SMALL},
     steps: 400, global_batch: 16, learning_rate: 0.008, p_mean: 2.9, p_std: 1.0}}
  - {{name: videos, task: text_to_video, frames: 4, fps: [3, 4], {SMALL},
     steps: 250, global_batch: 8, learning_rate: 0.006, p_mean: 2.8, p_std: 1.2}}
"""


def write_shots(shard: Path, subjects: list[Subject], clips: int) -> Path:
    def shot(number):
        subject = subjects[number % len(subjects)]
        return Shot.random(np.random.default_rng(number), subject).frames(), {"motion_coarse": 0.1}, subject.caption

    shard.parent.mkdir(parents=True, exist_ok=True)
    shard_of(shard, shot, clips)
    return shard


def trained_wan(folder: Path, start: Path, shard: Path) -> Path:
    def config(shards):
        head = HEAD.format(output=folder / "run", shards=shards, micro_batch=16)
        return parse_config(head + WAN.replace("START", str(start)))

    precompute(config(shard), None, str(folder / "latents"))
    return run(config(folder / "latents"))


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    return write_shots(tmp_path_factory.mktemp("world") / "0.tar", SEEN, CLIPS)


@pytest.fixture(scope="module")
def wan(tmp_path_factory, world):
    folder = tmp_path_factory.mktemp("wan")
    words = sorted({word for each in SUBJECTS + NEW_SUBJECTS for word in each.caption.split()})
    words += [TRIGGER, f"{TRIGGER},"]
    with timed() as cost:
        model = trained_wan(folder, write_small_wan(folder / "start", words), world)
    print(f"Wan and its autoencoder were trained in {cost.cpu_s:.0f} s of CPU time")
    return model


@pytest.fixture(scope="module")
def svd(tmp_path_factory, world):
    return run(parse_config(HEAD.format(output=tmp_path_factory.mktemp("svd"), shards=world, micro_batch=8) + SVD))


def samples_of_wan(folder: Path, subjects: list[Subject], lora: Path | None = None, trigger: str = "") -> list[Sample]:
    model, shape = WanModel.load(folder), ClipShape.load(folder)
    model.prepare_for_sampling(CPU)
    model.use_loras([] if lora is None else [(read_adapters(lora), 1.0)])
    samples = []
    for seed, subject in enumerate(subjects):
        options = {"device": CPU, "text_dtype": torch.float32, "seed": seed, "steps": 12, "guidance": 2.5}
        prompt = with_trigger(without_color(subject), trigger) if trigger else subject.caption
        video = to_bytes(model.sample(prompt, shape, **options))
        samples.append(Sample(subject, video, track(video)))
    return samples


def samples_of_svd(folder: Path, subjects: list[Subject], lora: Path | None = None) -> list[Sample]:
    model = VideoModel.load(folder)
    if lora is not None:
        LoraAdapters(model.unet).load(lora)
    return sample_subjects(model, subjects)


@pytest.mark.parametrize("subjects", [SEEN * 2, UNSEEN * 2], ids=["seen prompts", "unseen prompts"])
def test_wan_learns_the_colors_and_directions_of_the_world(wan, subjects):
    right = right_fractions(samples_of_wan(wan, subjects))
    print(f"right in {len(subjects)} videos: {right}")
    assert min(right["color"], right["direction"]) >= 0.9


@pytest.mark.parametrize(("family", "samples_of"), [("wan", samples_of_wan), ("svd", samples_of_svd)])
def test_the_recipes_lora_learns_a_color_that_its_model_never_saw(tmp_path, monkeypatch, request, family, samples_of):
    model = request.getfixturevalue(family)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(COLORS, NEW_COLOR, NEW_RGB)
    write_shots(Path("dataset/shards/default/000000.tar"), NEW_SUBJECTS, NEW_CLIPS)
    Path("dataset/shards/default/index.json").write_text("{}")
    decide(Path("dataset"), "default")
    config = parse_config(CliRunner().invoke(train, ["recipe", "dataset", "--from", str(model)]).stdout)
    on_a_cpu = replace(config.compute, precision="fp32", frozen_precision="fp32")  # many emulate bfloat16
    lora = run(replace(config, compute=on_a_cpu))
    before, after = (right_fractions(samples_of(model, NEW_SUBJECTS * 2, each)) for each in (None, lora))
    print(f"{family}, right in {2 * len(NEW_SUBJECTS)} videos: {before} before, {after} with the LoRA")
    assert before["color"] <= 0.1
    assert after["color"] >= 0.9


def without_color(subject: Subject) -> str:
    return subject.caption.replace(f"{subject.color} ", "")


def write_stills(folder: Path, shots: list[tuple[Subject, np.ndarray]]) -> Path:
    """One frame of each shot. Its caption names only the shape."""
    folder.mkdir()
    for number, (subject, frames) in enumerate(shots):
        Image.fromarray(resized(frames, STORED_PX)[number % len(frames)]).save(folder / f"{number}.png")
        (folder / f"{number}.txt").write_text(f"a {subject.shape}")
    return folder


def shot_of_another_hue(number: int) -> tuple[Subject, np.ndarray]:
    """Any hue that is at least 40 degrees from the new color's 300."""
    random, subject = np.random.default_rng(number), SUBJECTS[number % len(SUBJECTS)]
    color = colorsys.hsv_to_rgb(random.uniform(-20, 260) / 360 % 1, random.uniform(0.7, 0.9), 240)
    with mock.patch.dict(COLORS, {subject.color: color}):
        return subject, Shot.random(random, subject).frames()


@pytest.fixture(scope="module")
def broad_wan(tmp_path_factory, wan):
    """Like a published model, it has seen photos, colors that no caption names, and words that mean nothing to it.

    From four named colors alone, it does not learn that a shape keeps the color of its first frame.
    """
    folder = tmp_path_factory.mktemp("broad")

    def clip(number):
        subject, frames = shot_of_another_hue(number)
        return frames, {}, with_trigger(without_color(subject), "unknown" if number % 5 < 2 else "")

    def config(*shards):
        head = HEAD.format(output=folder / "run", shards=", ".join(map(str, shards)), micro_batch=16)
        made = parse_config(head + WAN.replace("START", str(wan)))
        return replace(made, stages=(replace(made.stages[0], frame_buckets=(1,)),))

    shard_of(folder / "0.tar", clip, CLIPS)
    shots = [shot_of_another_hue(CLIPS + number) for number in range(CLIPS // 3)]
    photos = write_stills(folder / "photos", shots)
    precompute(config(folder / "0.tar", photos), None, str(folder / "latents"))
    return run(config(folder / "latents"))


def test_a_lora_from_photos_alone_learns_a_color_in_part_and_its_shapes_still_move(tmp_path, monkeypatch, broad_wan):
    """No caption and no prompt names the color: the trigger word stands for it."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(COLORS, NEW_COLOR, NEW_RGB)
    subjects = NEW_SUBJECTS * (NEW_CLIPS // len(NEW_SUBJECTS))
    shots = [(each, Shot.random(np.random.default_rng(number), each).frames()) for number, each in enumerate(subjects)]
    write_stills(Path("photos"), shots)
    recipe = CliRunner().invoke(train, ["recipe", "photos", "--from", str(broad_wan), "--trigger-word", TRIGGER])
    config = parse_config(recipe.stdout)
    lora = run(replace(config, compute=replace(config.compute, precision="fp32", frozen_precision="fp32")))
    before, after = (samples_of_wan(broad_wan, NEW_SUBJECTS * 2, each, TRIGGER) for each in (None, lora))
    right, moving = right_fractions(after), np.mean([each.seen.direction is not None for each in after])
    print(f"photos, right in {len(after)} videos: {right_fractions(before)} before, {right} with the LoRA")
    print(f"{moving:.0%} of its shapes move")
    assert right_fractions(before)["color"] <= 0.1
    assert right["color"] >= 0.25  # clips reach 0.9; from photos, so small a model drifts to a hue that it knows
    assert min(moving, right["direction"]) >= 0.75
