"""The configuration of a run: the paper's numbers in the presets, and what a person may write and may not."""

from dataclasses import fields
from pathlib import Path

import pytest
import yaml

from model.training.run_file.config import ComputeConfig, StageConfig, TrainConfig
from model.training.run_file.config_file import ConfigError, field_docs, load_config, parse_config, render, template
from model.training.run_file.presets import PRESETS, preset, tiny_variant
from tests.model.training.training_configs import small_run

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("name", "size", "steps", "batch", "rate", "p_mean", "p_std"),
    [
        ("image-finetune", (1, 256, 384), 30_000, None, None, -1.2, 1.0),
        ("image-noise-schedule", (1, 512, 512), 1000, None, None, -1.2, 1.0),
        ("video-256", (14, 256, 384), 150_000, 1536, 1e-4, -1.2, 1.0),
        ("video-320", (14, 320, 576), 100_000, 768, 1e-4, 0.0, 1.0),
        ("text-to-video-576", (14, 576, 1024), 50_000, 768, 3e-5, 0.5, 1.4),
        ("image-to-video-320", (14, 320, 576), 50_000, 768, 3e-5, 0.7, 1.6),
        ("image-to-video-576", (14, 576, 1024), 50_000, 768, 3e-5, 1.0, 1.6),
        ("image-to-video-576-25", (25, 576, 1024), 50_000, 768, 3e-5, 1.0, 1.6),
        ("interpolation", (5, 576, 1024), 10_000, 256, 1e-4, 1.0, 1.2),
        ("multi-view", (21, 576, 576), 12_000, 16, 1e-5, None, None),
    ],
)
def test_presets_have_the_papers_numbers(
    name: str, size: tuple[int, int, int], steps: int, batch: int | None, rate: float | None, p_mean: float | None,
    p_std: float | None,
) -> None:  # fmt: skip
    stage = preset(name)
    assert (stage.frames, stage.height, stage.width) == size
    assert stage.steps == steps
    for found, published in ((stage.global_batch, batch), (stage.learning_rate, rate), (stage.p_mean, p_mean)):
        assert published is None or found == published
    assert p_std is None or stage.p_std == p_std
    if name.startswith("video-"):
        assert stage.drop_context == 0.15
    if "576" in name or name == "interpolation":
        assert stage.ema_decay == 0.9999
    small = tiny_variant(stage)
    assert (small.task, small.trainable) == (stage.task, stage.trainable)
    assert small.p_mean == (stage.p_mean if stage.p_mean < 0 else 0)  # pictures of 24x32 are lost in less noise
    assert small.p_std == (stage.p_std if stage.p_std < 1.4 else 1.4)


def test_camera_loras_are_rank_16_on_clips_of_their_label() -> None:
    for label in ("horizontal", "zooming", "static"):
        stage = preset(f"camera-{label}")
        assert stage.lora is not None
        assert (stage.lora.rank, stage.steps, stage.camera) == (16, 5000, (label,))


def test_every_field_is_explained_and_a_rendered_configuration_loads_again() -> None:
    for cls in (TrainConfig, StageConfig, ComputeConfig):
        assert all(field_docs(cls)[f.name] for f in fields(cls)), cls
    for tiny in (True, False):
        config = parse_config(template([*list(PRESETS)[:3], "interpolation"], tiny=tiny).replace("path/to", "/p"))
        assert parse_config(render(config)) == config


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("foo: 1", r"stages\.0\.foo: unknown key|foo: unknown key"),
        ("frames: four", r"stages\.0\.frames"),
        ("learning_rate: 0", r"learning_rate: 0.*more than 0"),
        ("drop_context: 1.5", r"drop_context"),
        ("fps: [9, 3]", r"fps"),
        ("image_share: 0.5", r"text_to_video"),
        ("learning_rate: .nan", r"learning_rate: nan; a finite number"),
        ("p_mean: .inf", r"p_mean: inf; a finite number"),
        ("beta2: 1", r"beta2: 1\.0; 0 or more, below 1"),
        ("augmentation_std: -1", r"augmentation_std: -1\.0; 0 or more"),
        ("weight_decay: -1", r"weight_decay: -1\.0; 0 or more"),
        ("lora: {rank: 0}", r"lora\.rank: 0; at least 1"),
        ("trainable: '('", r"trainable: '\(' is not a valid regular expression"),
        ("caption_weights: {coca: 1}", r"caption_weights\.coca: unknown kind; known: spatial, temporal, merged"),
        ("caption_weights: {spatial: -1}", r"caption_weights\.spatial: -1\.0; 0 or more"),
        ("name: ../elsewhere", r"name '\.\./elsewhere'.*no /"),
        ("caption_weights: {spatial: 0, merged: 0}", r"caption_weights: .*one must be above 0"),
        ("lora: {alpha: .nan}", r"lora\.alpha: nan; a finite number above 0"),
        ("task: text_to_video, frames: 1, lora: {}", r"lora: the LoRA adapts the temporal layers"),
        ("lora: {alpha: 0}", r"lora\.alpha: 0\.0; a finite number above 0"),
        ("fps: [1, .inf]", r"fps: inf; a finite number"),
        ("name: ''", r"name ''.*not empty"),
        ('name: "a\\0b"', r"name 'a\\x00b'.*no control characters"),
        (f"name: {'n' * 300}", r"name nnn.*at most 200 bytes"),
        ("steps: 3, steps: 4", r"^configuration: not YAML: line 8: the key 'steps' is there twice"),
        ("steps: [", r"^configuration: not YAML: .*$"),
    ],
)
def test_a_bad_value_is_refused_with_its_path(tmp_path: Path, change: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        small_run(tmp_path, tmp_path, f"preset: image-to-video-320, {change}")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("compute: {micro_batch: 0}", r"compute\.micro_batch: 0; at least 1"),
        ("compute: {replicate: 0}", r"compute\.replicate: 0; at least 1"),
        ("compute: {threads: -1}", r"compute\.threads: -1; at least 0"),
        ("compute: {encode_chunk: 0}", r"compute\.encode_chunk: 0; at least 1"),
        ("saving: {every: 0}", r"saving\.every: 0; at least 1"),
        ("saving: {log_every: 0}", r"saving\.log_every: 0; at least 1"),
        ("saving: {validation_steps: 0}", r"saving\.validation_steps: 0; at least 1"),
        ("saving: {peak_tflops: 0}", r"saving\.peak_tflops: 0\.0; more than 0"),
        ("data: {shards: [x], workers: -1}", r"data\.workers: -1; at least 0"),
        ("data: {shards: [x], prefetch: 0}", r"data\.prefetch: 0; at least 1"),
        ("output: ''", r"output: empty"),
        (f"seed: {10**30}", r"seed: 10{30}; 0 or more, below"),
        ("data: 3", r"data: takes keys with values \(got 3\)"),
        ("data: {shards: [[x]]}", r"data\.shards\.0: takes text; put it in quotes \(got \[x\]\)"),
        ("seed: ", r"seed: has no value; takes a whole number"),
        ("stages: [{preset: [video-256]}]", r"stages\.0\.preset: no preset is called .*; known"),
        ("stages: [{preset: video-256, tiny: maybe}]", r"stages\.0\.tiny: 'maybe'; true or false"),
    ],
)
def test_a_bad_value_outside_the_stages_is_refused_with_its_path(change: str, message: str) -> None:
    whole = {"output": "run", "data": {"shards": ["x"]}, "stages": [{"preset": "video-256"}]}
    with pytest.raises(ConfigError, match=message):
        parse_config(yaml.safe_dump(whole | yaml.safe_load(change)))


def test_what_is_left_out_or_short_means_what_a_person_expects() -> None:
    short = """
output: run
data:
  shards: x
  images:
    # - more
compute:
  # threads: 2
stages: {preset: camera-horizontal, camera: static, steps: 1e3, learning_rate: 1e-3, lora: null, frames: 14}
"""
    config = parse_config(short)
    assert (config.data.shards, config.data.images, config.compute.threads) == (("x",), (), 1)
    stage = config.stages[0]
    assert (stage.camera, stage.steps, stage.learning_rate, stage.lora) == (("static",), 1000, 1e-3, None)


def test_a_file_that_is_no_text_is_refused(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_bytes(b"\xff\xfe\x00")
    with pytest.raises(ConfigError, match=r"a\.yaml: not text"):
        load_config(tmp_path / "a.yaml")
