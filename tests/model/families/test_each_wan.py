"""Each published architecture of Wan trains a LoRA for each of its tasks, and samples as diffusers' pipeline does."""

import json
import re
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from click.testing import CliRunner
from PIL import Image
from safetensors.torch import load_file, save_file

import clipmill
from model.commands.sample import sample as sample_command
from model.data.order import Streams
from model.data.sample import TrainingSample
from model.families.wan import _files
from model.families.wan.autoencoder import WanAutoencoder
from model.families.wan.directory import published_like
from model.families.wan.model import WanModel
from model.families.wan.published import NEGATIVE_PROMPT
from model.tasks.lora_files import DIFFUSERS_FILE
from model.training.family import starting_point
from model.training.run import run
from model.training.run_file.config_file import ConfigError
from model.training.tools.precompute import precompute
from model.training.tools.validate import validate
from tests.model.families.test_wan import CPU, metrics
from tests.model.families.tiny_wan import BOUNDARIES, wan_run
from tests.model.training.training_shards import clip, write_shard

TEXT, IMAGE = "text_to_video", "image_to_video"
KINDS = [("2.1", TEXT), ("2.1-images", IMAGE), ("2.2", TEXT), ("2.2", IMAGE), ("A14B", TEXT), ("A14B-images", IMAGE)]
LORA = "steps: 3, lora: {rank: 4, alpha: 8}"
STEPS, VALIDATION_SEED = 4, 7
OF_COMFYUI = r"diffusion_model\.blocks\.[01]\.((self|cross)_attn\.[qkvo](_img)?|ffn\.[02])\.lora_[AB]\.weight"


def stages_of(version: str, keys: str = LORA) -> list[str]:
    if version in BOUNDARIES:
        return [f"name: {expert}, expert: {expert}, {keys}" for expert in ("high_noise", "low_noise")]
    return [f"name: a, {keys}"]


@pytest.fixture
def photo(tmp_path) -> Path:
    Image.fromarray(np.random.default_rng(0).integers(0, 256, (32, 32, 3), dtype=np.uint8)).save(tmp_path / "photo.png")
    return tmp_path / "photo.png"


def of_diffusers(folder: Path, image: Path | None, loras: list[Path]) -> torch.Tensor:
    """Sample as the model's makers do."""
    from diffusers import UniPCMultistepScheduler, WanImageToVideoPipeline, WanPipeline

    makers = published_like(folder).sampler
    pipeline = (WanPipeline if image is None else WanImageToVideoPipeline).from_pretrained(folder)
    pipeline.text_encoder.float()
    pipeline.scheduler = UniPCMultistepScheduler.from_config(pipeline.scheduler.config, flow_shift=makers.shift)
    for number, lora in enumerate(loras):
        into = {"load_into_transformer_2": True} if number else {}
        pipeline.load_lora_weights(lora, weight_name=DIFFUSERS_FILE, adapter_name=f"lora{number}", **into)
    given = {} if image is None else {"image": Image.open(image)}
    frames = pipeline(
        prompt="a square", negative_prompt=NEGATIVE_PROMPT, num_frames=5, height=32, width=32, output_type="pt",
        num_inference_steps=STEPS, guidance_scale=makers.guidance, guidance_scale_2=makers.low_noise_guidance,
        generator=torch.Generator().manual_seed(VALIDATION_SEED), **given,
    ).frames[0]  # fmt: skip
    return frames * 2 - 1


@pytest.mark.long
@pytest.mark.parametrize(("version", "task"), KINDS)
def test_a_runs_loras_sample_in_diffusers_as_they_do_here_and_as_they_were_validated(
    tmp_path, shards, wan_of, photo, monkeypatch, version, task
):
    folder, image, validated, sample = wan_of(version), photo if task == IMAGE else None, [], WanModel.sample

    def sample_and_note(*args, **options):
        validated.append(sample(*args, **options))
        return validated[-1]

    own = "validation_prompts: [a square]" + (f", validation_images: [{image}]" if image else "")
    config = wan_run(tmp_path / "run", shards, folder, *stages_of(version), validate=3, saving=own, task=task)
    with monkeypatch.context() as patch:
        patch.setattr(WanModel, "sample", sample_and_note)
        run(replace(config, saving=replace(config.saving, validation_steps=STEPS)))
    loras = sorted(tmp_path.glob("run/0*/lora"))
    options = {"image": image, "frames": 5, "size": (32, 32), "steps": STEPS, "seed": VALIDATION_SEED}
    ours = clipmill.sample(tmp_path / "run", "a square", **options)

    torch.testing.assert_close(ours, of_diffusers(folder, image, loras), atol=2e-4, rtol=0)
    torch.testing.assert_close(ours, validated[-1], atol=2e-4, rtol=0)
    assert torch.equal(ours, clipmill.sample(folder, "a square", lora=loras[::-1], offload=True, **options))
    for lora in loras:
        without = clipmill.sample(folder, "a square", lora=[each for each in loras if each != lora], **options)
        assert (ours - without).abs().max() > 1e-3
        keys = load_file(lora / DIFFUSERS_FILE)
        assert all(re.fullmatch(OF_COMFYUI, key) for key in keys)
        assert len(keys) == 2 * (12 if version == "2.1-images" else 10) * 2  # blocks, layers and halves
        (about,) = lora.parent.glob("samples/step-00000003-prompt-0.json")
        assert json.loads(about.read_text())["prompt"] == "a square"
        assert about.with_suffix(".mp4").is_file()


@pytest.mark.parametrize("version", ["2.1-images", "2.2", "A14B-images"])
def test_training_gives_the_network_what_diffusers_pipeline_gives_it(tmp_path, wan_of, photo, version):
    from diffusers import WanImageToVideoPipeline

    def inputs_of(network) -> dict:
        seen = {}
        network.register_forward_pre_hook(lambda _, args, named: seen.update(named), with_kwargs=True)
        return seen

    config = wan_run(tmp_path, tmp_path, wan_of(version), *stages_of(version, f"{LORA}, drop_context: 0"), task=IMAGE)
    family = starting_point(config, config.stages[0], None)
    frames = np.random.default_rng(1).integers(0, 256, (9, 32, 32, 3), dtype=np.uint8)
    frames[0] = Image.open(photo)
    encoder = family.encoder(config.stages[0], Streams(0), CPU, config.compute)
    batch, ours = encoder([TrainingSample(0, "", "", 8.0, 0.0, "a dog", 0.0, frames)]), inputs_of(family.network)
    family.losses(replace(batch, sigma=torch.tensor([1e7])))

    pipeline = WanImageToVideoPipeline.from_pretrained(wan_of(version))
    pipeline.text_encoder.float()
    theirs = inputs_of(pipeline.transformer)
    pipeline(
        Image.open(photo), "a dog", num_frames=9, height=32, width=32, num_inference_steps=1, guidance_scale=1.0,
        latents=batch.noise.transpose(1, 2), output_type="latent",
    )  # fmt: skip
    for name in ("hidden_states", "encoder_hidden_states", "encoder_hidden_states_image"):
        torch.testing.assert_close(ours[name], theirs[name], atol=1e-4, rtol=0)
    torch.testing.assert_close(ours["timestep"], theirs["timestep"].float(), atol=1.01, rtol=0)  # theirs are whole
    assert batch.mask[0, 0].all() == (version == "2.2")


@pytest.mark.parametrize("version", ["2.1-images", "2.2"])
def test_a_photo_is_learned_and_not_given_in_image_to_video(tmp_path, wan_of, version):
    config = wan_run(tmp_path, tmp_path, wan_of(version), *stages_of(version), task=IMAGE)
    family = starting_point(config, config.stages[0], None)
    encoder = family.encoder(config.stages[0], Streams(0), CPU, config.compute)
    photos = np.random.default_rng(1).integers(0, 256, (2, 1, 32, 32, 3), dtype=np.uint8)
    batch = encoder([TrainingSample(0, "", "", 8.0, 0.0, "a dog", 0.0, each) for each in photos])
    assert not batch.is_first_clean
    assert not batch.mask.any()
    for given in (batch.condition, batch.image_tokens):
        assert given is None or torch.equal(given[0], given[1])
    assert (family.losses(batch) > 0).all()


@pytest.mark.long
@pytest.mark.parametrize("version", ["2.1-images", "2.2"])
def test_precomputed_latents_train_alike_from_a_first_frame_without_the_autoencoder(
    tmp_path, wan_of, monkeypatch, version
):
    one = write_shard(tmp_path / "one.tar", [clip(0, frames=5)])  # so that every epoch has the same frames
    stage = "name: a, steps: 2, crop: center, lora: {rank: 4}"
    config = wan_run(tmp_path / "clips", one, wan_of(version), stage, task=IMAGE)
    of_clips = metrics(run(config).parent)
    precompute(config, None, str(tmp_path / "cache"))
    monkeypatch.setattr(WanAutoencoder, "posterior", None)
    cached = wan_run(
        tmp_path / "latents", tmp_path / "cache", wan_of(version), stage, task=IMAGE, validate=2, workers=1
    )
    assert metrics(run(cached).parent) == pytest.approx(of_clips, rel=0.01)
    assert list(tmp_path.glob("latents/01-a/samples/*.mp4"))


@pytest.mark.long
def test_all_weights_of_a_model_for_images_train_and_load_in_diffusers(tmp_path, shards, wan_of, photo):
    trained = run(wan_run(tmp_path, shards, wan_of("2.1-images"), "name: a, steps: 1", task=IMAGE))
    ours = clipmill.sample(trained, "a square", image=photo, steps=STEPS, seed=VALIDATION_SEED)
    torch.testing.assert_close(ours, of_diffusers(trained, photo, []), atol=2e-4, rtol=0)


@pytest.mark.long
@pytest.mark.parametrize("version", BOUNDARIES)
def test_each_expert_trains_alone_and_on_its_side_of_the_boundary(tmp_path, shards, wan_of, monkeypatch, version):
    read, read_transformer = [], _files.read_transformer

    def read_and_note(folder, dtype):
        read.append(folder.name)
        return read_transformer(folder, dtype)

    monkeypatch.setattr(_files, "read_transformer", read_and_note)
    held_out = write_shard(tmp_path / "held-out.tar", [clip(20)])
    stages = stages_of(version, "steps: 8, p_mean: 1.61, p_std: 1.0, lora: {rank: 4}")
    task = published_like(wan_of(version)).tasks[0]
    keys = {"data": f", validation: [{held_out}]", "saving": "held_out_every: 8", "task": task}
    run(wan_run(tmp_path, shards, wan_of(version), *stages, **keys))
    assert read == ["transformer", "transformer_2"]
    times = {}
    for stage in ("01-high_noise", "02-low_noise"):
        lines = (tmp_path / stage / "batches/00000001.jsonl").read_text().splitlines()
        times[stage] = [sigma / (1 + sigma) for line in lines for sigma in json.loads(line)["sigma"]]
        assert len(set(times[stage])) == 16
    assert max(times["02-low_noise"]) < BOUNDARIES[version] < min(times["01-high_noise"])
    measured = json.loads((tmp_path / "01-high_noise/metrics.jsonl").read_text().splitlines()[-1])
    assert "held_out/loss" in measured
    assert not [name for name in measured if name.startswith("held_out/sigma_0_")]


@pytest.mark.parametrize(
    ("stage", "message"),
    [(f"name: a, {LORA}", "a stage trains one"), ("name: a, expert: low_noise", "only as a LoRA")],
)
def test_a_model_with_two_experts_needs_an_expert_and_a_lora(tmp_path, shards, wan_of, stage, message):
    with pytest.raises(ConfigError, match=message):
        list(validate(wan_run(tmp_path, shards, wan_of("A14B"), stage)))


@pytest.mark.long
def test_another_trainers_lora_goes_to_the_expert_that_its_name_says(tmp_path, shards, wan_of):
    folder = wan_of("A14B")
    lora = run(wan_run(tmp_path, shards, folder, f"name: a, expert: low_noise, {LORA}"))

    def sampled(path):
        return clipmill.sample(folder, "a dog", lora=path, frames=5, size=(32, 32), steps=STEPS)

    save_file(load_file(lora / DIFFUSERS_FILE), tmp_path / "low_poly.safetensors")
    for name in ("style_LOW", "wan22-lownoise-e10"):
        named = shutil.copy(tmp_path / "low_poly.safetensors", tmp_path / f"{name}.safetensors")
        assert torch.equal(sampled(named), sampled(lora))
    with pytest.raises(ValueError, match=r"low_poly\.safetensors does not say which expert"):
        sampled(tmp_path / "low_poly.safetensors")


def test_the_command_samples_from_an_image_in_its_aspect_ratio_also_from_a_list(tmp_path, shards, wan_of):
    run(wan_run(tmp_path / "run", shards, wan_of("2.1-images"), "name: a, steps: 1, lora: {rank: 4}", task=IMAGE))
    Image.new("RGB", (100, 400), "red").save(tmp_path / "tall.png")

    def sampled(task, *arguments):
        return CliRunner().invoke(sample_command, [task, "--model", str(tmp_path / "run"), "--steps", "2", *arguments])

    one = ("image-to-video", "--image", str(tmp_path / "tall.png"), "--prompt", "a dog", "-o", str(tmp_path / "a.mp4"))
    assert "5 frames of 16 x 64" in sampled(*one).output
    video = (tmp_path / "a.mp4").read_bytes()
    (tmp_path / "list.csv").write_text("name,image,prompt\none,tall.png,a dog\ntwo,list.csv,a cat\n")
    assert "1 image cannot be read" in sampled("many", str(tmp_path / "list.csv"), "-o", str(tmp_path)).output
    assert (tmp_path / "one.mp4").read_bytes() == video
    for option in (("--negative-prompt", "a cat"), ("--shift", "9"), ("--guidance", "2")):
        assert sampled(*one, *option).exit_code == 0
        assert (tmp_path / "a.mp4").read_bytes() != video
    assert (
        "needs an image: see `clipmill sample image-to-video`" in sampled("text-to-video", "--prompt", "a dog").output
    )


@pytest.mark.long
@pytest.mark.parametrize("precision", ["bf16", "fp32"])
def test_frozen_weights_stay_in_fp8_and_give_nearly_the_same_losses(tmp_path, shards, wan_of, monkeypatch, precision):
    from model.training import export

    dtypes, export_stage = {}, export.export_stage

    def export_and_note(trainer, destination):
        dtypes.update({name: p.dtype for name, p in trainer.family.network.named_parameters()})
        return export_stage(trainer, destination)

    def trained(name, compute):
        stages = stages_of("A14B-images")[:1]
        return run(
            wan_run(tmp_path / name, shards, wan_of("A14B-images"), *stages, compute=compute, validate=2, task=IMAGE)
        )

    plain = trained("plain", f"precision: {precision}")
    monkeypatch.setattr(export, "export_stage", export_and_note)
    in_fp8 = trained("fp8", f"precision: {precision}, fp8_base: true")
    assert metrics(in_fp8.parent) == pytest.approx(metrics(plain.parent), rel=0.02)
    assert metrics(in_fp8.parent) != metrics(plain.parent)
    assert {dtype for name, dtype in dtypes.items() if "base_layer" in name} == {torch.float8_e4m3fn}
    assert {dtype for name, dtype in dtypes.items() if "lora_" in name} == {torch.float32}
    assert list(in_fp8.parent.glob("samples/*.mp4"))


@pytest.mark.parametrize("version", ["2.1", "2.2"])
def test_large_frames_are_decoded_in_tiles_and_still_encoded_whole(wan_of, monkeypatch, version):
    autoencoder = WanModel.load(wan_of(version)).autoencoder
    frames = torch.rand(5, 3, 64, 320) * 2 - 1
    latents, _ = autoencoder.posterior(frames)
    whole = autoencoder.decode(latents)
    monkeypatch.setattr("model.families.wan.autoencoder._MOST_UNTILED_BYTES", 0)
    tiled = autoencoder.decode(latents)
    assert tiled.shape == frames.shape
    assert 0 < (tiled - whole).abs().mean() < 0.1 * whole.std()
    assert torch.equal(autoencoder.posterior(frames)[0], latents)


def test_wan_trains_without_cudnns_attention_on_a_device_that_was_not_checked(tmp_path, shards, wan, monkeypatch):
    attend, allowed = torch.nn.functional.scaled_dot_product_attention, []

    def attend_and_note(*args, **named):
        result = attend(*args, **named)
        if result.requires_grad and type(result) is torch.Tensor and not result.is_meta:
            allowed.append(torch.backends.cuda.cudnn_sdp_enabled())
        return result

    monkeypatch.setattr(torch.nn.functional, "scaled_dot_product_attention", attend_and_note)
    run(wan_run(tmp_path, shards, wan, "name: a, steps: 1, lora: {rank: 4}"))
    assert set(allowed) == {False}
