"""Stages that train: the chain of them, the tasks, and which weights each changes."""

import json
import weakref
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch

from model.families.svd.family import sample_like
from model.families.svd.starting_point import starting_point
from model.network.checkpoints import is_temporal
from model.tasks import ImageToVideo, Interpolation, Orbit, VideoModel
from model.tasks.camera_lora import LoraAdapters
from model.training import run as training_run
from model.training.run import run
from model.training.run_file.config_file import ConfigError
from model.training.stage import StageTrainer
from tests.model.training.training_configs import FEW, small_run


def test_a_chain_of_stages_and_a_lora_trains_and_samples(tmp_path: Path, shards: Path) -> None:
    config = small_run(
        tmp_path / "run", shards,
        "preset: image-noise-schedule", f"preset: video-320, image_share: 0.5, name: joint, {FEW}",
        f"preset: image-to-video-320, learned_c_in: scale, {FEW}", "preset: camera-horizontal", validate=2,
    )  # fmt: skip
    adapter = run(config)
    names = ("01-image-noise-schedule", "02-joint", "03-image-to-video-320")
    first, joint, video = (VideoModel.load(tmp_path / "run" / name / "model") for name in names)
    assert (first.description.task, video.description.task) == ("text_to_video", "image_to_video")
    assert video.unet.config.in_channels == 2 * joint.unet.config.in_channels
    assert video.description.motion is not None, "the map from score to bucket travels with the model"
    loras = LoraAdapters(video.unet)
    loras.load(adapter)
    image = torch.zeros(1, 3, 32, 32)
    made = ImageToVideo(video)(image, frames=6, options=video.options(steps=2))
    assert made.shape == (1, 6, 3, 32, 32)
    assert torch.isfinite(made).all()
    assert len(list((tmp_path / "run" / "03-image-to-video-320" / "samples").glob("*.mp4"))) == 1
    lines = (tmp_path / "run" / "03-image-to-video-320" / "metrics.jsonl").read_text().splitlines()
    assert {"loss", "grad_norm", "samples_per_s", "data_wait_share", "validation/psnr"} <= set(json.loads(lines[-1]))
    assert any(k.startswith("loss/sigma") for k in json.loads(lines[-1]))
    assert run(config) == adapter, "a finished run is not run again"


@pytest.mark.long
def test_nothing_of_a_stage_is_in_memory_when_the_next_one_begins(
    tmp_path: Path, shards: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a GPU the weights, moments and averages of the stage before would take the room of the next one's."""
    before: list[Any] = []
    original = training_run.prepare

    def prepare(*args: Any, **options: Any) -> StageTrainer:
        assert not [reference for reference in before if reference() is not None]
        trainer = original(*args, **options)
        before.extend(map(weakref.ref, (trainer, trainer.model.unet, *trainer.trained.values())))
        return trainer

    monkeypatch.setattr(training_run, "prepare", prepare)
    monkeypatch.setattr(StageTrainer, "run", lambda *_: None)
    run(small_run(tmp_path, shards, "preset: video-320", "preset: image-to-video-320"))
    assert before


@pytest.mark.parametrize(
    ("name", "task"), [pytest.param("interpolation", Interpolation, marks=pytest.mark.long), ("multi-view", Orbit)]
)
def test_other_tasks_train_and_sample(tmp_path: Path, shards: Path, name: str, task: Any) -> None:
    model = VideoModel.load(run(small_run(tmp_path / "run", shards, f"preset: {name}, frames: 4, {FEW}")))
    image = torch.zeros(1, 3, 32, 32)
    inputs = (image, image) if name == "interpolation" else (image,)
    assert task(model)(*inputs, frames=4, options=model.options(steps=2)).shape == (1, 4, 3, 32, 32)
    if name == "interpolation":
        assert model.mask_embedding is not None
        assert model.mask_embedding.z_m.abs().max() > 0, "the mask was learned"


@pytest.mark.long
@pytest.mark.parametrize(
    "stage",
    [
        *(f"preset: {name}, learned_c_in: scale, {FEW}" for name in ("video-320", "multi-view")),
        f"preset: image-to-video-320, learned_c_in: function, {FEW}",
        f"preset: interpolation, {FEW}",
        "preset: camera-horizontal",
    ],
    ids=["text", "orbit", "image", "interpolation", "lora"],
)
def test_the_exported_model_gives_the_video_that_was_validated(
    tmp_path: Path, shards: Path, stage: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    validated = []

    def sample_and_note(model: VideoModel, *asked: Any) -> torch.Tensor:
        validated.append((asked, sample_like(model, *asked)))
        return validated[-1][1]

    monkeypatch.setattr("model.families.svd.family.sample_like", sample_and_note)
    stages = [f"{stage}, frames: 3, ema_decay: 0.9, learning_rate: 0.02"]
    is_lora = "camera" in stage
    if is_lora:
        stages.insert(0, f"preset: image-to-video-320, name: base, frames: 3, steps: 1, {FEW}")
    result = run(small_run(tmp_path, shards, *stages, validate=2))
    exported = VideoModel.load(tmp_path / "01-base/model" if is_lora else result)
    if is_lora:
        LoraAdapters(exported.unet).load(result)
    assert len(validated) == len(stages)  # each at its last step
    asked, video = validated[-1]
    torch.testing.assert_close(sample_like(exported, *asked), video, atol=1e-4, rtol=0)


@pytest.mark.long
def test_what_every_rank_holds_whole_trains_beside_sharded_weights(tmp_path: Path, shards: Path) -> None:
    """As on GPUs: sums as they come, and the fused optimizer."""
    config = small_run(tmp_path / "run", shards, f"preset: interpolation, frames: 3, learned_c_in: function, {FEW}")
    model = VideoModel.load(run(replace(config, compute=replace(config.compute, precision="bf16", exact=False))))
    assert model.mask_embedding is not None
    assert model.mask_embedding.z_m.abs().max() > 0
    assert model.input_scale is not None
    assert model.input_scale.out.weight.abs().max() > 0


def test_only_what_a_stage_trains_changes(tmp_path: Path, shards: Path) -> None:
    config = small_run(tmp_path / "run", shards, "preset: image-noise-schedule")
    before = starting_point(config, config.stages[0], None).unet.state_dict()
    after = VideoModel.load(run(config)).unet.state_dict()
    changed = {name.split(".")[0] for name in before if not torch.equal(before[name], after[name])}
    assert changed <= {"time_embedding"}


def test_an_image_stage_leaves_the_temporal_layers_alone(tmp_path: Path, shards: Path) -> None:
    """They get no gradient: weight decay would be all that happens to them, 3 % over the paper's 30,000 steps."""
    config = small_run(tmp_path / "run", shards, "preset: image-finetune, weight_decay: 0.5, learning_rate: 0.01")
    before = starting_point(config, config.stages[0], None).unet.state_dict()
    after = VideoModel.load(run(config)).unet.state_dict()
    changed = {name for name in before if not torch.equal(before[name], after[name])}
    assert not [name for name in changed if is_temporal(name)]
    assert "down_blocks.0.resnets.0.spatial_res_block.conv1.weight" in changed
    nothing = replace(config, stages=(replace(config.stages[0], trainable=r".*\.temporal_res_block\..*"),))
    with pytest.raises(ConfigError, match="outside of the temporal layers, which single images do not train"):
        run(replace(nothing, output=str(tmp_path / "b")))
