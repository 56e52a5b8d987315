"""A LoRA to start from, in the layouts of three trainers, and Wan's transformer as one file."""

import json
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from click.testing import CliRunner
from PIL import Image
from safetensors.torch import load_file, save_file

import clipmill
from curation.storage.storage import Storage
from model.commands.sample import sample as sample_command
from model.commands.train import train as train_command
from model.errors import ModelDirectoryError
from model.families.svd.family import Svd
from model.families.wan.family import Wan
from model.tasks.lora_files import DIFFUSERS_FILE
from model.tasks.random_model import tiny_random_model
from model.training.run import run
from model.training.run_file.config import LoraConfig
from model.training.run_file.config_file import ConfigError
from model.training.tools.validate import validate
from tests.model.families.test_wan import metrics
from tests.model.families.tiny_wan import wan_run

SMALL = {"frames": 5, "size": (32, 32), "steps": 2}
_OF_WAN = {
    "attn1": "self_attn", "attn2": "cross_attn", ".to_out.0": ".o", ".to_": ".", "ffn.net.0.proj": "ffn.0",
    "ffn.net.2": "ffn.2", "norm2": "norm3", "condition_embedder.time_embedder.linear_1": "time_embedding.0",
    "condition_embedder.time_embedder.linear_2": "time_embedding.2",
    "condition_embedder.text_embedder.linear_1": "text_embedding.0", ".scale_shift_table": ".modulation",
    "condition_embedder.text_embedder.linear_2": "text_embedding.2", "scale_shift_table": "head.modulation",
    "proj_out": "head.head", "condition_embedder.time_proj": "time_projection.1",
}  # fmt: skip


@pytest.fixture(scope="module")
def first(tmp_path_factory, shards, wan) -> Path:
    return run(wan_run(tmp_path_factory.mktemp("first"), shards, wan, "name: a, steps: 3, lora: {rank: 4, alpha: 8}"))


def as_of(trainer: str, lora: Path, file: Path) -> Path:
    written = {}
    for key, weight in load_file(lora / DIFFUSERS_FILE).items():
        layer, side, _ = key.removeprefix("diffusion_model.").rsplit(".", 2)
        if trainer == "DiffSynth":
            written[f"{layer}.{side}.default.weight"] = weight
        else:  # with an alpha of half the rank
            name = f"lora_unet_{layer.replace('.', '_')}"
            is_down = side == "lora_A"
            written[f"{name}.lora_{'down' if is_down else 'up'}.weight"] = weight if is_down else 2 * weight
            written[f"{name}.alpha"] = torch.tensor(2.0)
    save_file(written, file)
    return file


def resting(config, lora: LoraConfig, **changes):
    """Return the run that starts from a LoRA, and learns next to nothing."""
    return replace(config, stages=(replace(config.stages[0], lora=lora, learning_rate=1e-12, **changes),))


@pytest.mark.long
@pytest.mark.parametrize("trainer", ["Clipmill", "musubi", "DiffSynth"])
def test_a_lora_is_sampled_and_trained_further_at_a_higher_rank(tmp_path, shards, wan, first, trainer):
    start = first if trainer == "Clipmill" else as_of(trainer, first, tmp_path / "theirs.safetensors")
    wanted = clipmill.sample(wan, "a dog", lora=first, **SMALL)
    torch.testing.assert_close(clipmill.sample(wan, "a dog", lora=start, **SMALL), wanted, atol=1e-5, rtol=0)
    config = wan_run(tmp_path / "run", shards, wan, "name: a, steps: 1")
    further = run(resting(config, LoraConfig(rank=6, alpha=3, start=str(start))))
    torch.testing.assert_close(clipmill.sample(wan, "a dog", lora=further, **SMALL), wanted, atol=1e-5, rtol=0)
    assert ("01-a/lora`" if trainer == "Clipmill" else "with the LoRA `theirs.safetensors`") in (
        further / "README.md"
    ).read_text()


@pytest.mark.long
def test_a_run_resumes_without_the_lora_that_it_started_from(tmp_path, shards, wan, first):
    start = shutil.copytree(first, tmp_path / "start")

    def config(name, steps):
        return wan_run(tmp_path / name, shards, wan, f"name: a, steps: {steps}, lora: {{rank: 4, start: {start}}}")

    undisturbed = run(config("whole", 2))
    run(config("run", 1))
    shutil.rmtree(start)
    assert list(validate(config("run", 2)))
    assert metrics(run(config("run", 2)).parent) == metrics(undisturbed.parent)


@pytest.mark.long
def test_a_lora_is_read_by_a_process_that_has_loaded_no_model(first):
    """As `train recipe --lora` does."""
    program = (
        f"import pathlib, model.families.wan.lora as lora; print(lora.read_adapters(pathlib.Path('{first}')).rank)"
    )
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True).stdout == "4\n"


@pytest.mark.long
def test_svd_trains_its_lora_further(tmp_path, shards, wan):
    tiny_random_model("text_to_video", frames=4).save(tmp_path / "base")
    config = wan_run(tmp_path / "first", shards, wan, "name: a, steps: 2, lora: {rank: 2, alpha: 6, all_layers: true}")
    config = replace(config, model=replace(config.model, family="svd", start=str(tmp_path / "base")))
    start, config = run(config), replace(config, output=str(tmp_path / "second"))
    with pytest.raises(ConfigError, match="which this stage's LoRA leaves out"):
        list(validate(resting(config, LoraConfig(rank=2, start=str(start)))))
    further = run(resting(config, LoraConfig(rank=3, all_layers=True, start=str(start)), steps=1))
    before, after = Svd.read_lora(start).layers, Svd.read_lora(further).layers
    for layer, (down, up) in before.items():
        torch.testing.assert_close(
            after[layer].up.flatten(1) @ after[layer].down.flatten(1), up.flatten(1) @ down.flatten(1)
        )


def test_a_start_that_does_not_suit_a_stage_is_refused_before_any_stage_trains(tmp_path, shards, wan, wan_of, first):
    def refusal(model, *stages) -> str:
        with pytest.raises(ConfigError) as refused:
            run(wan_run(tmp_path / "run", shards, model, *stages))
        assert not list(tmp_path.glob("run/*/checkpoints"))
        return str(refused.value)

    assert "lora.rank: 4 or more is needed" in refusal(wan, f"name: a, lora: {{rank: 2, start: {first}}}")
    assert "nothing is missing" in refusal(wan, "name: a, lora: {start: nothing}")
    high = as_of("DiffSynth", first, tmp_path / "mine_high_noise.safetensors")
    stages = [f"name: {each}, expert: {each}, lora: {{start: {high}}}" for each in ("high_noise", "low_noise")]
    assert "is for the expert high_noise, not for low_noise" in refusal(wan_of("A14B"), *stages)
    (tmp_path / "cut.safetensors").write_bytes(high.read_bytes()[:100])
    assert "not a readable safetensors" in refusal(wan, f"name: a, lora: {{start: {tmp_path}/cut.safetensors}}")


def test_the_recipe_takes_photos_from_an_object_store(tmp_path, wan):
    store = Storage(f"memory://{tmp_path.name}")
    Image.new("RGB", (1280, 720), "red").save(tmp_path / "a.png")
    for folder in ("first", "more"):
        store.write(f"{folder}/a.png", (tmp_path / "a.png").read_bytes())
    arguments = ["recipe", f"{store.root}/first", "--from", str(wan), "--photos", f"{store.root}/more"]
    result = CliRunner().invoke(train_command, [*arguments, "--trigger-word", "ohwx"])
    assert result.exit_code == 0, result.output
    assert f"{store.root}/more" in result.stdout


def single_file(folder: Path, file: Path, **more: torch.Tensor) -> Path:
    weights = {}
    for key, weight in load_file(folder / "diffusion_pytorch_model.safetensors").items():
        for ours, theirs in _OF_WAN.items():
            key = key.replace(ours, theirs)
        weights[f"model.diffusion_model.{key}"] = weight
    save_file(weights | more, file)
    return file


def convert(*arguments) -> str:
    return CliRunner().invoke(sample_command, ["convert", *map(str, arguments)]).output


def test_a_single_file_names_its_download_and_becomes_a_model_beside_that(tmp_path, shards, wan, wan_of):
    file = single_file(wan_of("A14B") / "transformer_2", tmp_path / "merge.safetensors")
    way_out = (
        r"only the transformer of a model like Wan2.*hf download Wan-AI/.*-Diffusers.*\n.*sample convert .* --base"
    )
    with pytest.raises(ModelDirectoryError, match=way_out):
        clipmill.sample(file, "a dog")
    with pytest.raises(ModelDirectoryError, match=way_out):
        Wan.fine_tuning(str(file))
    with pytest.raises(ConfigError, match=way_out):
        list(validate(wan_run(tmp_path, shards, file, "name: a")))
    assert "written" in convert(file, tmp_path / "mine", "--base", wan)
    converted = load_file(tmp_path / "mine/transformer/diffusion_pytorch_model.safetensors")
    torch.testing.assert_close(
        converted, load_file(wan_of("A14B") / "transformer_2/diffusion_pytorch_model.safetensors")
    )
    assert clipmill.sample(tmp_path / "mine", "a dog", **SMALL).shape == (5, 3, 32, 32)


@pytest.mark.parametrize(
    ("name", "more", "base", "message"),
    [
        ("a", {"scaled_fp8": torch.zeros(2)}, "2.1", "scaled fp8 weights"),
        ("a", {"model.diffusion_model.blocks.2.ffn.0.weight": torch.zeros(2)}, "2.1", "does not fit"),
        ("a", {"vae.conv1.weight": torch.zeros(2), "text_encoders.t5.scaled_fp8": torch.zeros(2)}, "2.1", "written"),
        ("a", {}, "2.1-images", "does not fit"),
        ("a", {}, "A14B", "put high_noise or low_noise into the name"),
        ("a_low_noise", {}, "A14B", "written"),
    ],
)
def test_a_single_file_is_converted_only_if_all_of_it_fits(tmp_path, wan, wan_of, name, more, base, message):
    file = single_file(wan / "transformer", tmp_path / f"{name}.safetensors", **more)
    assert message in convert(file, tmp_path / "mine", "--base", wan_of(base))
    assert (tmp_path / "mine").exists() == (message == "written")


def test_a_lora_with_whole_weights_beside_its_pairs_is_not_applied_in_part(tmp_path, wan, first):
    more = {"diffusion_model.blocks.0.norm3.diff": torch.ones(24)}
    save_file(load_file(first / DIFFUSERS_FILE) | more, tmp_path / "distilled.safetensors")
    with pytest.raises(ValueError, match="more than low-rank pairs"):
        clipmill.sample(wan, "a dog", lora=tmp_path / "distilled.safetensors", **SMALL)


@pytest.mark.long
@pytest.mark.parametrize("version", ["2.1", "A14B", "svd"])
def test_a_merged_model_makes_the_video_of_its_loras(tmp_path, shards, wan_of, version):
    stages = ["name: a"] if version != "A14B" else [f"name: {e}, expert: {e}" for e in ("high_noise", "low_noise")]
    stages = [f"{stage}, steps: 2, trigger_word: zq, lora: {{rank: 4}}" for stage in stages]
    base = tmp_path / "svd" if version == "svd" else wan_of(version)
    config = wan_run(tmp_path / "run", shards, base, *stages)
    if version == "svd":
        tiny_random_model("text_to_video", frames=4).save(base)
        config = replace(config, model=replace(config.model, family="svd"))
    lora, small = run(config), SMALL | {"steps": 4}
    wanted, before = clipmill.sample(tmp_path / "run", "a dog", **small), clipmill.sample(base, "zq, a dog", **small)
    assert (wanted - before).abs().max() > 1e-3
    assert "merged" in convert(tmp_path / "run", tmp_path / "new")
    torch.testing.assert_close(clipmill.sample(tmp_path / "new", "a dog", **small), wanted, atol=1e-4, rtol=0)
    assert torch.equal(clipmill.sample(base, "zq, a dog", **small), before)
    assert "with 1 LoRA merged" in convert(shutil.copytree(lora, tmp_path / "download"), tmp_path / "b", "--base", base)


def test_a_merge_takes_the_models_parts_alone_and_needs_all_of_them(tmp_path, wan, first):
    base = shutil.copytree(wan, tmp_path / "base")
    assert "merged" in convert(first, base / "merges/mine", "--base", base)
    assert not (base / "merges/mine/merges").exists()
    index = {"weight_map": {"a": "diffusion_pytorch_model.safetensors", "b": "not-downloaded.safetensors"}}
    (base / "transformer/diffusion_pytorch_model.safetensors.index.json").write_text(json.dumps(index))
    assert "transformer is incomplete" in convert(first, tmp_path / "half", "--base", base)
    assert not (tmp_path / "half").exists()


def test_a_second_video_does_not_replace_the_first(tmp_path, first, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for prompt in ("a dog", "a cat"):
        CliRunner().invoke(sample_command, ["text-to-video", "--model", str(first), "--steps", "1", "--prompt", prompt])
    assert sorted(path.name for path in tmp_path.iterdir()) == ["text-to-video-2.mp4", "text-to-video.mp4"]
