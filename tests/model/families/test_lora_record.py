"""A LoRA knows how it was made, and `sample` and `recipe` go by that."""

import json
import shlex
import shutil
from dataclasses import replace
from pathlib import Path

import av
import numpy as np
import pytest
import torch
from click.testing import CliRunner
from markdown_it import MarkdownIt
from safetensors.torch import load_file, save_file

import clipmill
from curation.runs.files import saved_steps, step_folder
from curation.runs.model_record import read_record
from curation.storage.storage import Storage
from model.commands.sample import sample
from model.families.wan.lora import expert_in_name
from model.tasks.lora_files import DIFFUSERS_FILE
from model.tasks.random_model import tiny_random_model
from model.training.run import run
from model.training.run_file.config_file import ConfigError, parse_config
from model.training.tools.validate import validate
from tests.model.families.test_fine_tuning import _dataset, recipe  # noqa: F401
from tests.model.families.tiny_wan import wan_run

WORD = "ann`s <b>style</b>"
KEYS = f"trigger_word: '{WORD}', lora: {{rank: 4, alpha: 2}}, crop: center, p_mean: 0.5, fps: [8, 8]"


@pytest.fixture(scope="module")
def trained(tmp_path_factory, shards, newer_wan) -> Path:
    """A run of a model that knows both tasks, for the second of them."""
    keys = {"task": "image_to_video", "saving": "validation_prompts: [a dog], validation_shift: 2", "validate": 2}
    return run(wan_run(tmp_path_factory.mktemp("trained"), shards, newer_wan, f"name: a, steps: 2, {KEYS}", **keys))


@pytest.fixture
def download(tmp_path, trained) -> Path:
    return Path(shutil.copy(trained / DIFFUSERS_FILE, tmp_path / "renamed.safetensors"))


def frames_of(file: Path) -> np.ndarray:
    with av.open(file) as video:
        return np.stack([frame.to_ndarray(format="rgb24") for frame in video.decode(video=0)]).astype(float)


def test_the_file_has_the_record_and_no_path_and_the_card_no_markup(download, trained, newer_wan, tmp_path_factory):
    record = read_record(download)
    assert (record.base_model, record.architecture, record.task) == (newer_wan.name, "Wan2.2-TI2V-5B", "image_to_video")
    assert (record.trigger_word, record.frames, record.width, record.fps, record.step) == (WORD, 5, 32, 8, 2)
    assert str(tmp_path_factory.getbasetemp()).encode() not in download.read_bytes()
    card = MarkdownIt().render((trained / "README.md").read_text())
    assert "<code>ann`s &lt;b&gt;style&lt;/b&gt;</code>" in card
    assert "<b>" not in card


@pytest.mark.long
def test_prompts_get_the_trigger_word_from_the_file_or_else_from_the_run(tmp_path, download, trained, newer_wan):
    bare = tmp_path / "bare.safetensors"
    save_file(load_file(download), bare)
    wanted = clipmill.sample(newer_wan, f"{WORD}, a dog", lora=bare, frames=5, size=(32, 32), steps=1)
    for prompt in ("a dog", "[trigger], a dog"):
        assert torch.equal(clipmill.sample(newer_wan, prompt, lora=download, steps=1), wanted)
    without_records = shutil.copytree(trained.parents[1], tmp_path / "run")
    for file in without_records.rglob(DIFFUSERS_FILE):
        shutil.copy(bare, file)
    assert torch.equal(clipmill.sample(without_records, "a dog", steps=1), wanted)
    with pytest.raises(ConfigError, match=f"is a LoRA of {newer_wan.name}; name that model"):
        clipmill.sample(download, "a dog")


def test_training_further_keeps_every_choice_that_is_not_changed(download, trained, newer_wan):
    before = parse_config((trained.parents[1] / "config.yaml").read_text())
    of_run = parse_config(recipe("--from", trained.parents[1]).stdout)
    lora = replace(before.stages[0].lora, start=str(trained.parent / step_folder(2)))
    assert of_run.stages == (replace(before.stages[0], name="lora", lora=lora),)
    assert (of_run.saving, of_run.compute) == (before.saving, before.compute)

    (of_file,) = parse_config(recipe("--from", newer_wan, "--lora", download).stdout).stages
    assert of_file == replace(of_run.stages[0], steps=of_file.steps, lora=replace(lora, start=str(download)))
    changes = ("--task", "text-to-video", "--trigger-word", "")
    (changed,) = parse_config(recipe("--from", newer_wan, "--lora", download, *changes).stdout).stages
    assert changed == replace(of_file, task="text_to_video", trigger_word="")


def test_a_lora_of_another_model_of_the_same_shapes_is_not_trained_further(tmp_path, download, shards, wan):
    with pytest.raises(ConfigError, match=r"does not fit this model, .* built like Wan2\.2-TI2V-5B"):
        list(validate(wan_run(tmp_path / "run", shards, wan, f"name: a, lora: {{start: {download}}}")))


@pytest.mark.parametrize("kind", ["image", "experts", "svd"])
def test_a_validation_video_is_made_again_by_its_command(tmp_path, trained, shards, wan_of, kind):
    folder = trained.parents[1]
    if kind != "image":
        folder, stages = tmp_path / "run", [f"name: a, steps: 1, {KEYS}"]
        if kind == "experts":
            stages = [f"name: {each}, expert: {each}, steps: 1, {KEYS}" for each in ("high_noise", "low_noise")]
        config = wan_run(folder, shards, wan_of("A14B"), *stages, validate=1, saving="validation_prompts: [-a dog]")
        if kind == "svd":
            tiny_random_model("text_to_video", frames=4).save(tmp_path / "svd")
            config = replace(config, model=replace(config.model, family="svd", start=str(tmp_path / "svd")))
            config = replace(config, stages=(replace(config.stages[0], fps=(3, 30)),))
        run(config)
    files = sorted(folder.glob("*/samples/*.json"))
    assert len(files) == (2 if kind == "experts" else 1)
    for file in files:
        about = json.loads(file.read_text())
        assert (about["seed"], about["prompt"].startswith(WORD)) == (7, True)
        done = CliRunner().invoke(sample, [*shlex.split(about["command"])[2:], "-o", str(tmp_path / "again.mp4")])
        assert done.exit_code == 0, done.output
        again, seen = frames_of(tmp_path / "again.mp4"), frames_of(file.with_suffix(".mp4"))[:, :, -32:]
        assert np.abs(again - seen).mean() < (6 if about["is_beside_clip"] else 1), "of 255; both are compressed"


@pytest.mark.long
def test_the_step_at_which_a_stage_had_ended_stays_as_it_was(tmp_path, shards, wan):
    def train(steps: int, keys: str = "") -> Path:
        stage = f"name: a, steps: {steps}, lora: {{rank: 4}}, {keys}"
        return run(wan_run(tmp_path / "run", shards, wan, stage, saving="keep_loras: 1")).parent

    first = train(2) / step_folder(2) / DIFFUSERS_FILE
    before = first.read_bytes()
    assert saved_steps(Storage(train(5, "weight_decay: 0.5"))) == [2, 5]
    assert first.read_bytes() == before


@pytest.mark.long
def test_the_step_that_a_recipe_starts_from_is_not_thinned_out(tmp_path, shards, wan):
    def train(steps: int) -> Path:
        config = wan_run(tmp_path / "run", shards, wan, f"name: a, steps: {steps}, lora: {{rank: 4}}")
        return run(replace(config, saving=replace(config.saving, every=1, keep_loras=2))).parent

    first = train(2) / step_folder(1)
    assert parse_config(recipe("--from", first).stdout).stages[0].lora.start == str(first)
    assert 1 in saved_steps(Storage(train(6)))


@pytest.mark.parametrize(
    ("expert", "names"),
    [
        (
            "high_noise",
            "style_high-000010 x_4steps_HIGH_fp16 high_style myStyleHigh low_poly_high_noise Wan22HighNoise",
        ),
        ("low_noise", "a-low-step00000500 LOW_rank64_bf16 high_heels_low high_quality_LOW_v2 wan2.2_i2v_lownoise"),
        (None, "low_poly highres slow_motion high_and_low thigh_flow high_noise_low_noise style"),
    ],
)
def test_a_name_tells_the_expert_by_a_word(expert, names):
    assert {name: expert_in_name(name) for name in names.split()} == dict.fromkeys(names.split(), expert)


@pytest.mark.long
def test_the_recipe_takes_a_download_of_both_experts_and_refuses_a_file_that_tells_none(tmp_path, shards, wan_of):
    stages = [f"name: {each}, expert: {each}, steps: 1, {KEYS}" for each in ("high_noise", "low_noise")]
    run(wan_run(tmp_path / "run", shards, wan_of("A14B"), *stages))
    steps = [Path(stage, step_folder(1)) for stage in ("01-high_noise", "02-low_noise")]
    copies = [shutil.copytree("run" / step, "download" / step) for step in steps]
    config = parse_config(recipe("--from", wan_of("A14B"), "--lora", "download").stdout)
    assert [(stage.lora.start, stage.trigger_word) for stage in config.stages] == [(str(c), WORD) for c in copies]
    save_file(load_file(copies[0] / DIFFUSERS_FILE), "style.safetensors")
    nameless = ("--from", wan_of("A14B"), "--lora", "style.safetensors")
    assert "style.safetensors does not say which expert" in recipe(*nameless).stderr
    assert parse_config(recipe(*nameless, "--expert", "low-noise").stdout).stages[0].lora.start == "style.safetensors"
    for_the_other = ("--from", wan_of("A14B"), "--lora", copies[0], "--expert", "low-noise")
    assert "is for the other expert" in recipe(*for_the_other).stderr
