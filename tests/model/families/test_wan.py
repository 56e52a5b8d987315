"""Wan trains, resumes and exports. These are tiny models of its real classes, with random weights."""

import json
import shutil
import signal
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from click.testing import CliRunner
from safetensors.torch import load_file, save_file
from torch._dynamo.utils import counters

from model.commands.evaluate import evaluate
from model.commands.for_service import answer
from model.commands.sample import sample as sample_command
from model.data.order import Streams
from model.data.sample import TrainingSample
from model.errors import ModelDirectoryError
from model.families.wan.lora import read_adapters
from model.families.wan.model import WanModel
from model.families.wan.published import ClipShape
from model.tasks.lora_files import DIFFUSERS_FILE, LoraError
from model.training.checkpoints.manifest import steps_in
from model.training.family import starting_point
from model.training.run import run
from model.training.run_file.config_file import ConfigError, render
from model.training.step.sharding import parallelize
from model.training.tools.precompute import precompute
from model.training.tools.preview import preview
from model.training.tools.validate import validate
from tests.model.families.tiny_wan import wan_run
from tests.model.training.test_training_unattended import train_with_faults
from tests.model.training.training_configs import written
from tests.model.training.training_runs import finish, same_bits, signal_when, start
from tests.model.training.training_shards import clip, write_shard

CPU = torch.device("cpu")
LORA = "name: a, steps: 3, lora: {rank: 4, alpha: 8}"


def metrics(stage: Path, name: str = "loss") -> list[float]:
    lines = map(json.loads, (stage / "metrics.jsonl").read_text().splitlines())
    return [line[name] for line in lines if name in line]


def ours(model: WanModel) -> torch.Tensor:
    return model.sample("a square", ClipShape(5, 32, 64, 8), device=CPU, text_dtype=torch.float32, seed=3, steps=3)


def of_diffusers(folder: Path) -> torch.Tensor:
    from diffusers import WanPipeline

    pipeline = WanPipeline.from_pretrained(folder)
    shape = {"num_frames": 5, "height": 32, "width": 64}
    generator = torch.Generator().manual_seed(3)
    return pipeline("a square", **shape, num_inference_steps=3, generator=generator, output_type="pt").frames[0] * 2 - 1


def test_all_weights_and_then_a_lora_train_in_bfloat16_and_load_in_diffusers(tmp_path, shards, wan):
    held_out = tmp_path / "held-out.tar"
    write_shard(held_out, [clip(20), clip(21)])
    config = wan_run(
        tmp_path / "run", shards, wan, "name: all, steps: 12, ema_decay: 0, image_share: 0.2", LORA,
        compute="precision: bf16, frozen_precision: bf16", workers=1, validate=12, data=f", validation: [{held_out}]",
    )  # fmt: skip
    lora, trained = run(config), tmp_path / "run/01-all/model"
    first, last = metrics(trained.parent, "held_out/loss")
    assert last < 0.9 * first
    assert {weight.dtype for weight in load_file(lora / DIFFUSERS_FILE).values()} == {torch.float32}
    torch.testing.assert_close(ours(WanModel.load(trained)), of_diffusers(trained), atol=1e-4, rtol=0)
    assert run(config) == lora
    assert not [path for path in trained.rglob("*.json") if str(wan) in path.read_text()]


def test_the_loss_is_that_of_diffusers_flow_matching_and_leaves_out_what_is_masked(tmp_path, wan):
    from diffusers import FlowMatchEulerDiscreteScheduler, WanPipeline

    config = wan_run(tmp_path, tmp_path, wan, "name: a, drop_context: 0")
    family = starting_point(config, config.stages[0], None)
    encoder = family.encoder(config.stages[0], Streams(0), CPU, config.compute)
    frames = np.random.default_rng(0).integers(0, 256, (9, 32, 32, 3), dtype=np.uint8)
    mask = np.zeros((9, 32, 32), bool)
    mask[5, 9, 17] = True
    scheduler = FlowMatchEulerDiscreteScheduler(shift=5.0)
    time = scheduler.sigmas[600:601]
    batch = encoder([TrainingSample(0, "", "", 8.0, 0.0, "a  dog &amp; 2", 0.0, frames, mask=mask)])
    assert batch.mask.nonzero().tolist() == [[0, 2, 1, 2]]

    pipeline = WanPipeline.from_pretrained(wan)
    vae, noise = pipeline.vae, batch.noise.transpose(1, 2)
    mean, std = (torch.tensor(vae.config[f"latents_{name}"]).view(1, -1, 1, 1, 1) for name in ("mean", "std"))
    x0 = (vae.encode(torch.from_numpy(frames).permute(3, 0, 1, 2)[None] / 127.5 - 1).latent_dist.mode() - mean) / std
    context, _ = pipeline.encode_prompt("a  dog &amp; 2", max_sequence_length=512)
    timestep = scheduler.timesteps[600:601]
    output = pipeline.transformer(scheduler.scale_noise(x0, timestep, noise), timestep, context).sample
    expected = (output - (noise - x0)).square().mean(1)[~batch.mask].mean()
    torch.testing.assert_close(family.losses(replace(batch, sigma=time / (1 - time)))[0], expected)


@pytest.mark.long
def test_precomputed_latents_train_alike_and_only_with_their_autoencoder(tmp_path, shards, wan, newer_wan):
    one = tmp_path / "one.tar"
    write_shard(one, [clip(0, frames=5)])  # so that every epoch has the same frames
    stage = "name: a, steps: 2, crop: center"
    config = wan_run(tmp_path / "clips", one, wan, stage)
    assert precompute(config, None, str(tmp_path / "cache")).startswith("1 clip encoded")
    cached = wan_run(tmp_path / "latents", tmp_path / "cache", wan, stage, validate=2)
    assert metrics(run(cached).parent) == pytest.approx(metrics(run(config).parent), rel=0.01)
    for each in (config, cached):
        assert "PSNR" in preview(each, tmp_path / "preview.html", samples=1).read_text()
    with pytest.raises(Exception, match="latents of another autoencoder"):
        list(validate(wan_run(tmp_path / "other", tmp_path / "cache", newer_wan, stage)))


def test_one_rank_computes_with_aligned_weights_as_several_do(tmp_path, shards, wan, monkeypatch):
    """Only some CPUs round differently without this, so the next test would pass on the others."""
    offsets = []

    def watched(network, *args, **options):
        offsets.append({p.data_ptr() % 64 for p in network.parameters()})
        reductions = parallelize(network, *args, **options)
        offsets.append({p.data_ptr() % 64 for p in network.parameters()})
        return reductions

    monkeypatch.setattr("model.training.stage.parallelize", watched)
    run(wan_run(tmp_path, shards, wan, "name: a, steps: 1, lora: {rank: 4}"))
    mapped, trained = offsets
    assert mapped != {0}
    assert trained == {0}


@pytest.mark.long
@pytest.mark.xdist_group("ranks")
def test_two_ranks_that_are_killed_and_become_one_give_the_undisturbed_bits(tmp_path, shards, wan):
    stage = "name: a, steps: 8, lora: {rank: 4}"
    undisturbed = run(wan_run(tmp_path / "whole", shards, wan, stage))
    config = wan_run(tmp_path / "killed", shards, wan, stage, validate=1)
    ranks = start(Path(written(tmp_path, config)), 2, tmp_path / "log")
    signal_when(ranks, lambda: bool(steps_in(tmp_path / "killed/01-a/checkpoints")), signal.SIGKILL)
    assert finish(ranks) == [-signal.SIGKILL] * 2
    resumed = run(replace(config, saving=replace(config.saving, validate_every=0)))
    assert metrics(resumed.parent) == metrics(undisturbed.parent)
    assert not same_bits(load_file(resumed / DIFFUSERS_FILE), load_file(undisturbed / DIFFUSERS_FILE))


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.xdist_group("ranks")
def test_a_killed_and_then_a_frozen_rank_leave_the_undisturbed_losses(tmp_path, shards, wan, monkeypatch):
    monkeypatch.setattr("tests.model.training.training_runs.train", train_with_faults)
    stage = "name: a, steps: 4, lora: {rank: 4}"
    undisturbed = run(wan_run(tmp_path / "whole", shards, wan, stage))
    config = wan_run(tmp_path / "run", shards, wan, stage)
    path = written(tmp_path, replace(config, recovery=replace(config.recovery, hang_after_s=20)))
    assert finish(start(path, 2, tmp_path / "killed")) == [75, -signal.SIGKILL]
    frozen = start(path, 2, tmp_path / "frozen")
    try:
        assert finish(frozen[1:]) == [75]
        assert f"pid {frozen[0].pid}) does not respond" in (tmp_path / "frozen.1.log").read_text()
        assert finish(start(path, 1, tmp_path / "last")) == [0]
    finally:
        finish(frozen, timeout_s=0)
    assert metrics(tmp_path / "run/01-a") == metrics(undisturbed.parent)


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_compiled_blocks_give_the_plain_losses_and_gradients(tmp_path, shards, wan):
    compute = "precision: bf16, exact: false, micro_batch: 1, checkpointing: full"
    plain = run(wan_run(tmp_path / "plain", shards, wan, LORA, compute=compute)).parent
    counters.clear()
    compiled = run(wan_run(tmp_path / "compiled", shards, wan, LORA, compute=f"{compute}, compile: true")).parent
    assert counters["inductor"]
    assert not counters["graph_break"]
    for name, tolerance in (("loss", 0.005), ("grad_norm", 0.05)):
        print(f"{name}: {metrics(compiled, name)}, and uncompiled: {metrics(plain, name)}")
        assert metrics(compiled, name) == pytest.approx(metrics(plain, name), rel=tolerance)


@pytest.mark.long
def test_the_commands_compare_a_lora_with_its_model_and_convert_neither(tmp_path, shards, wan):
    lora = run(wan_run(tmp_path, shards, wan, "name: a, steps: 8, lora: {rank: 4, alpha: 8}"))

    def evaluated(*arguments):
        return CliRunner().invoke(evaluate, ["loss", *map(str, arguments), "--shards", str(shards), "--clips", "2"])

    found = json.loads(evaluated(tmp_path, wan, tmp_path / "01-a/checkpoints/step-00000008", "--json").stdout)
    assert (found["frames"], found["height"], found["width"]) == (5, 32, 32)
    _, untrained, checkpoint = found["models"]
    assert untrained["difference"] > 0
    assert checkpoint["difference"] == 0
    assert "such as 5 or 9" in evaluated(tmp_path, "--frames", 6).stderr
    for source, words in (([wan], "is a Wan model"), (["--lora", lora], "needs no conversion")):
        command = ["convert", *map(str, source), str(tmp_path / "out.safetensors")]
        assert words in CliRunner().invoke(sample_command, command).stderr


@pytest.mark.skipif(not Path("/proc/self/maps").exists(), reason="needs Linux")
def test_the_weights_stay_in_their_files_which_the_ranks_of_a_node_share(wan):
    model = WanModel.load(wan)
    model.prompts(["a dog"], CPU, torch.bfloat16)
    lines = [line for line in Path("/proc/self/maps").read_text().splitlines() if str(wan) in line]
    mapped = [range(*(int(end, 16) for end in line.split()[0].split("-"))) for line in lines]
    for network in (model.prompts.encoder, model.transformer):
        assert all(any(p.data_ptr() in part for part in mapped) for p in network.parameters())


def test_clips_need_no_motion_score_and_a_gpus_layout_is_chosen(tmp_path, wan):
    write_shard(tmp_path / "0.tar", [clip(0), clip(1, motion_coarse=None)])
    lines = list(validate(wan_run(tmp_path / "run", tmp_path / "0.tar", wan, LORA), memory_gib=24))
    assert lines[0].startswith("a: 2 samples;")
    assert "micro_batch 2 x 1, checkpointed_blocks 0 of 2" in lines[1]


@pytest.mark.parametrize(
    ("file", "changes", "message"),
    [
        ("model_index.json", {"transformer_2": ["diffusers", "WanTransformer3DModel"]}, "no boundary_ratio"),
        ("model_index.json", {"_class_name": "WanVACEPipeline"}, "a WanVACEPipeline.*clipmill export"),
        ("transformer/config.json", {"pos_embed_seq_len": 514}, "FLF2V.*clipmill export"),
        ("transformer/config.json", {"in_channels": 48}, "48 input channels.*clipmill export"),
        ("text_encoder/config.json", {"num_layers": 2}, "text_encoder lacks"),
        ("scheduler/scheduler_config.json", {"_class_name": "DiffusionPipeline"}, "known: UniPC"),
    ],
)
def test_other_and_incomplete_models_are_refused_by_name(tmp_path, wan, file, changes, message):
    folder = shutil.copytree(wan, tmp_path / "other")
    (folder / file).write_text(json.dumps(json.loads((folder / file).read_text()) | changes))
    with pytest.raises(ModelDirectoryError, match=message):
        WanModel.load(folder)


@pytest.mark.parametrize(
    ("stage", "model", "message"),
    [
        ({"frames": 8}, {}, "frames: 8; .* 5 or 9"),
        ({"task": "image_to_video"}, {}, "only text-to-video; write `task: text_to_video`"),
        ({"expert": "low_noise"}, {}, "this model has one transformer"),
        ({"height": 24}, {}, "multiples of 16"),
        ({}, {"autoencoder": "haar"}, "model.autoencoder: Wan takes"),
        ({}, {"family": "svd"}, "add `family: wan`"),
    ],
)
def test_what_wan_cannot_train_is_refused_by_its_key(tmp_path, shards, wan, stage, model, message):
    config = wan_run(tmp_path, shards, wan, LORA)
    config = replace(config, stages=(replace(config.stages[0], **stage),), model=replace(config.model, **model))
    with pytest.raises(ConfigError, match=message):
        list(validate(config))


@pytest.mark.parametrize("layer", ["diffusion_model.blocks.0.self_attn.q", "base_model.model.mid_block.to_q"])
def test_a_lora_of_another_network_is_refused(tmp_path, wan, layer):
    weights = {f"{layer}.lora_A.weight": torch.ones(2, 7), f"{layer}.lora_B.weight": torch.ones(7, 2)}
    save_file(weights, tmp_path / "other.safetensors")
    with pytest.raises(LoraError, match="does not fit this model"):
        WanModel.load(wan).use_loras([(read_adapters(tmp_path / "other.safetensors"), 1.0)])


def test_the_service_accepts_a_run_of_wan(tmp_path, shards, wan):
    text = render(wan_run(tmp_path, shards, wan, LORA))
    where = {"roots": [str(shards), str(wan)], "datasets": str(shards), "folder": None}
    answered = answer({"action": "check", "text": text, **where, "nodes": [{"CPU": 2}], "ranks": 1, "gpus": False})
    assert answered["notes"][0].startswith("a: 4 samples")


def test_the_command_samples_wan_and_refuses_the_options_of_svd(tmp_path, wan):
    def sampled(*arguments):
        small = ["--model", str(wan), "--size", "32x32", "--frames", "5", "--steps", "2"]
        return CliRunner().invoke(sample_command, [*map(str, arguments[:1]), *small, *map(str, arguments[1:])]).output

    (tmp_path / "list.csv").write_text("name,prompt\none,a dog\ntwo,a cat\n")
    assert "2 videos sampled" in sampled("many", tmp_path / "list.csv", "-o", tmp_path / "many")
    dog = ("text-to-video", "--prompt", "a dog", "-o", tmp_path / "dog.mp4")
    assert "5 frames of 32 x 32 at 16 fps" in sampled(*dog)
    assert (tmp_path / "dog.mp4").read_bytes() == (tmp_path / "many/one.mp4").read_bytes()
    assert "--motion-bucket is for SVD" in sampled(*dog, "--motion-bucket", 127)
    assert "such as 5 or 9" in sampled(*dog, "--frames", 6)
    assert "positions for 125 frames" in sampled(*dog, "--frames", 129)
    assert "needs a model with two experts" in sampled(*dog, "--low-noise-guidance", 2)
    assert "is a Wan model for text-to-video" in sampled("image-to-video", "--image", tmp_path / "list.csv")
