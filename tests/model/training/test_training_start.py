"""What a stage starts from: the model before it, an image model or nothing; and what it is told of each clip."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

from model.families.svd.encode import Encoder, left_out
from model.families.svd.starting_point import starting_point
from model.tasks import VideoModel
from model.training.run_file.config_file import ConfigError
from model.training.stage_data.samples import stage_data
from tests.model.conditioning.fitted_motion import fitted_map
from tests.model.training.training_configs import small_run
from tests.model.training.training_shards import encode, make_shards, write_shard


@pytest.fixture(scope="module", autouse=True)
def _network() -> None:
    """The tiny one as it is: an image model has transformers on the way down and up."""


def test_a_learned_c_in_stays_with_the_stages_that_follow(tmp_path: Path, shards: Path) -> None:
    config = small_run(tmp_path, shards, "preset: video-320, learned_c_in: scale", "preset: image-to-video-320")
    first = starting_point(config, config.stages[0], None)
    assert first.input_scale is not None
    torch.nn.init.constant_(first.input_scale.log_scale, 0.5)
    starting_point(config, config.stages[1], first).save(tmp_path / "model")
    found = VideoModel.load(tmp_path / "model").input_scale
    assert found is not None
    assert found.log_scale == 0.5
    with pytest.raises(ConfigError, match=r"learned_c_in: function, but it starts from .*of kind scale"):
        starting_point(config, replace(config.stages[1], learned_c_in="function"), first)


def test_added_inputs_do_not_change_the_network_at_first(tmp_path: Path, shards: Path) -> None:
    config = small_run(tmp_path, shards, "preset: video-320", "preset: image-to-video-320", "preset: interpolation")
    base = starting_point(config, config.stages[0], None)
    torch.nn.init.normal_(base.unet.conv_out.weight)
    x, ids, context = torch.randn(1, 4, 48, 8, 8), torch.rand(1, 3), torch.randn(1, 1, 32)
    expected = base.unet(x, torch.zeros(1), context, ids)
    for stage in config.stages[1:]:
        wider = starting_point(config, stage, base).unet
        extra = torch.randn(1, 4, wider.config.in_channels - 48, 8, 8)
        torch.testing.assert_close(wider(torch.cat([x, extra], 2), torch.zeros(1), context, ids), expected)
    orbit = starting_point(config, replace(config.stages[1], task="orbit"), base).unet
    more = torch.cat([ids, torch.full((1, 1), 30.0)], 1)
    both = torch.cat([x, torch.zeros_like(x)], 2)
    torch.testing.assert_close(orbit(both, torch.zeros(1), context, more), expected)


def test_an_image_model_starts_as_itself(tmp_path: Path, shards: Path) -> None:
    """Its group norms too: in faint pictures an epsilon of 1e-6 in place of 1e-5 would show."""
    from diffusers import UNet2DConditionModel

    torch.manual_seed(0)
    image = UNet2DConditionModel(
        in_channels=48, out_channels=48, block_out_channels=(32, 64), layers_per_block=1, cross_attention_dim=32,
        down_block_types=("CrossAttnDownBlock2D", "DownBlock2D"), up_block_types=("UpBlock2D", "CrossAttnUpBlock2D"),
        attention_head_dim=(2, 4), use_linear_projection=True,
    ).eval()  # fmt: skip
    image.save_pretrained(tmp_path / "sd" / "unet")
    config = small_run(tmp_path / "run", shards, "preset: image-finetune")
    config = replace(config, model=replace(config.model, start=str(tmp_path / "sd")))
    video = starting_point(config, config.stages[0], None).unet
    x, context = 0.01 * torch.randn(2, 1, 48, 8, 8), torch.randn(2, 7, 32)
    with torch.no_grad():
        expected = image(x[:, 0], 0.5, context).sample
        only = torch.ones(2, 1, dtype=torch.bool)
        found = video(x, torch.full((2,), 0.5), context, torch.rand(2, 3), image_only=only)[:, 0]
    assert (found - expected).abs().max() < 1e-5 * expected.abs().max()


def test_frozen_networks_come_from_the_directories_that_the_configuration_names(tmp_path: Path, shards: Path) -> None:
    config = small_run(tmp_path / "run", shards, "preset: image-to-video-320")
    config = replace(config, model=replace(config.model, text_encoder="untrained"))
    made = starting_point(config, config.stages[0], None)
    made.save(tmp_path / "model")
    place = str(tmp_path / "model")
    named = replace(config.model, autoencoder=place, image_encoder=place, text_encoder=place)
    read = starting_point(replace(config, model=named, seed=1), config.stages[0], None)
    for kind in ("image_encoder", "text_encoder"):
        before, after = (getattr(model, kind).state_dict() for model in (made, read))
        assert before.keys() == after.keys(), kind
        assert all(torch.equal(before[name], after[name]) for name in before), kind
    assert read.autoencoder.kind == made.autoencoder.kind


def test_motion_buckets_mean_what_they_meant_in_the_model_that_a_run_starts_from(tmp_path: Path, shards: Path) -> None:
    """Fitted anew to other clips, the same motion would get another bucket than the network has learned."""
    config = small_run(tmp_path / "run", shards, "preset: image-to-video-320")
    made, known = starting_point(config, config.stages[0], None), fitted_map([1.0, 2.0, 3.0, 40.0])
    replace(made, description=replace(made.description, motion=known)).save(tmp_path / "model")
    config = replace(config, model=replace(config.model, start=str(tmp_path / "model")))
    assert starting_point(config, config.stages[0], None).description.motion == known


def test_an_orbit_is_a_whole_clip_and_has_neither_rate_nor_motion(tmp_path: Path) -> None:
    """A turn in 84 frames: 21 in a row would be a quarter of it. What sampling does not know is not told."""
    pictures = np.stack([np.full((32, 32, 3), 3 * i, np.uint8) for i in range(84)])
    facts = {"frames": 84, "rate_fps": 60.0, "width": 32, "height": 32, "elevation_deg": 20.0}
    write_shard(tmp_path / "0.tar", [("turn", encode(pictures, 60), facts, "")])
    config = small_run(tmp_path / "run", tmp_path, "preset: multi-view, frames: 21, drop_concat: 0, global_batch: 1")
    model = starting_point(config, config.stages[0], None)
    data = stage_data(config.data, config.stages[0], seed=0, size_multiple=model.size_multiple)
    for step in range(3):
        sample = data.dataset[(step, 0)]
        assert sample.frames is not None
        assert np.array_equal((sample.frames.mean((1, 2, 3)) / 3).round(), np.arange(0, 84, 4))
        trained = Encoder(model, config.stages[0], data.streams, torch.device("cpu"))([sample]).conditioning
        assert trained.vector_ids[0, [0, 1, 3]].tolist() == [6, 127, 20]


@pytest.mark.parametrize(("context", "concat", "both"), [(0.1, 0.1, 0.05), (0.15, 0, 0), (0, 0.2, 0), (0.9, 0.8, 0.7)])
def test_half_of_what_is_left_out_is_left_out_together(context: float, concat: float, both: float) -> None:
    """As in the unconditional side of guidance, which has neither."""
    without = left_out(np.arange(0, 1, 1e-4), context, concat)
    assert [each.mean() for each in without] == pytest.approx([context, concat], abs=2e-4)
    assert (without[0] & without[1]).mean() == pytest.approx(both, abs=2e-4)


def test_other_images_are_other_data(tmp_path: Path, shards: Path) -> None:
    config = small_run(tmp_path / "run", shards, "preset: joint-image-video")
    stage, found = config.stages[0], []
    for number in (2, 3):
        images = make_shards(tmp_path / f"images-{number}", number)
        data = replace(config.data, images=(str(images),))
        found.append(stage_data(data, stage, seed=0, size_multiple=8).fingerprint)
    own = stage_data(config.data, stage, seed=0, size_multiple=8).fingerprint
    assert len({own, *found}) == 3


def test_a_model_that_is_trained_further_keeps_its_sampling_defaults(tmp_path: Path, shards: Path) -> None:
    config = small_run(tmp_path / "run", shards, "preset: video-320", "preset: image-to-video-320")
    mini = replace(config.model, size="mini", channels=None)
    made = starting_point(replace(config, model=mini), config.stages[0], None)
    replace(made, description=replace(made.description, steps=9, max_guidance=4.0)).save(tmp_path / "model")
    config = replace(config, model=replace(config.model, start=str(tmp_path / "model")))
    same_task, other_task = (starting_point(config, stage, None).description for stage in config.stages)
    assert (same_task.steps, same_task.sigma_min, same_task.max_guidance) == (9, 1.0, 4.0)
    assert (other_task.steps, other_task.sigma_min, other_task.max_guidance) == (9, 1.0, 2.5)


def test_guidance_follows_the_length_and_the_task_of_a_later_stage(tmp_path: Path, shards: Path) -> None:
    config = small_run(tmp_path, shards, "preset: image-to-video-320", "preset: interpolation")
    short = starting_point(config, config.stages[0], None)
    assert starting_point(config, replace(config.stages[0], frames=25), short).description.max_guidance == 3.0
    released = replace(short, description=replace(short.description, task="interpolation"))
    for start in (None, short, released):
        described = starting_point(config, config.stages[1], start).description
        assert described.default_guider().scales(5).tolist() == [1] * 5
        assert described.default_guider(max_scale=3).scales(5).tolist() == [1, 2, 3, 2, 1]
