"""Runs that fit are not refused, and what saves memory changes no result."""

from dataclasses import replace

import pytest
import torch
from safetensors.torch import load_file

from model.tasks.random_model import tiny_random_model
from model.training import run as training_run
from model.training import stage
from tests.model.training.training_configs import FEW, small_run


def test_the_loaded_first_stage_does_not_count_against_the_later_ones(tmp_path, shards, monkeypatch):
    loaded, load = [], training_run.starting_point
    monkeypatch.setattr(training_run, "starting_point", lambda *args: loaded.append(1) or load(*args))
    monkeypatch.setattr(training_run, "available_memory", lambda *_: 0 if loaded else 2**30)
    monkeypatch.setattr(stage.StageTrainer, "run", lambda *_: loaded.clear())
    stages = (f"preset: image-to-video-{size}, {FEW}" for size in (320, 576))
    assert training_run.run(small_run(tmp_path, shards, *stages)).exists()


@pytest.mark.long
def test_a_lora_on_frozen_bf16_weights_is_the_lora_on_float32_weights(tmp_path, shards, monkeypatch):

    tiny_random_model("image_to_video", frames=4).save(tmp_path / "start")
    parallelize = stage.parallelize

    def trained(dtype):
        def stored_as(network, *args, **options):
            assert all((p.dtype == torch.float32) == p.requires_grad for p in network.parameters())
            return parallelize(network.float() if dtype == "float32" else network, *args, **options)

        monkeypatch.setattr(stage, "parallelize", stored_as)
        config = small_run(tmp_path / dtype, shards, "preset: camera-horizontal, global_batch: 1", validate=1)
        compute = replace(config.compute, precision="bf16", checkpointing="full", exact=False)  # as on a GPU
        config = replace(config, compute=compute, model=replace(config.model, start=str(tmp_path / "start")))
        return load_file(training_run.run(config) / "adapter_model.safetensors")

    adapter = trained("bf16")
    assert any(weight.any() for name, weight in adapter.items() if "lora_B" in name)
    torch.testing.assert_close(adapter, trained("float32"), atol=0, rtol=0)
