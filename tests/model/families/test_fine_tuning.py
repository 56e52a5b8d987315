"""`train recipe --from` writes a run that trains, and `sample` takes that run or its checkpoints as its model."""

import json
import re
import shutil
from dataclasses import replace
from pathlib import Path

import av
import pytest
from click.testing import CliRunner
from PIL import Image

from model.commands.sample import sample
from model.commands.train import train
from model.tasks.lora_files import read_lora
from model.tasks.random_model import tiny_random_model
from model.training.run import run
from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import parse_config
from tests.model.families.tiny_wan import write_wan
from tests.model.training.test_training_recipe import decide, export
from tests.model.training.training_shards import clip, write_photos


@pytest.fixture(autouse=True)
def _dataset(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("dataset").mkdir()
    decide(Path("dataset"), "default")
    export(Path("dataset"), "default", [clip(n, frames=22, rate=24, size=(32, 48)) for n in range(3)])


def recipe(*arguments):
    return CliRunner().invoke(train, ["recipe", "dataset", *map(str, arguments)], catch_exceptions=False)


def shortened(text: str) -> TrainConfig:
    config = parse_config(text)
    return replace(
        config,
        stages=(replace(config.stages[0], steps=2, learning_rate=0.01, warmup_steps=0),),
        data=replace(config.data, workers=0),
        compute=replace(config.compute, precision="fp32", frozen_precision="fp32"),
        saving=replace(config.saving, every=1),
    )


def video(*arguments) -> bytes:
    command = ["text-to-video", "--prompt", "a dog", "--steps", "2", "-o", "out.mp4", *map(str, arguments)]
    done = CliRunner().invoke(sample, command, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return Path("out.mp4").read_bytes()


@pytest.mark.long
def test_a_lora_of_wan_is_fitted_to_the_clips_and_sampled_from_its_run_and_its_checkpoints(tmp_path, wan):
    shutil.copytree(wan, "base")
    text = recipe("--from", "base").stdout
    (stage,) = parse_config(text).stages
    assert (stage.frames, stage.height, stage.width, stage.fps, stage.lora.rank) == (13, 32, 48, (16, 16), 32)
    assert "{" not in text
    assert "DiffSynth-Studio" in text
    lora = run(shortened(text))
    card = (lora / "README.md").read_text()
    assert all(part in card for part in ("`base`", "`default`", "3 samples", "load_lora_weights", "--lora RESULT"))
    assert "**Dataset:** `dataset`" in card
    assert str(tmp_path) not in card

    trained = video("--model", "base", "--lora", lora)
    assert trained != video("--model", "base", "--lora", f"{lora}:0")
    for folder in ("runs/lora", lora, "runs/lora/01-lora/checkpoints/step-00000002"):
        assert video("--model", folder) == trained
    assert video("--model", "runs/lora/01-lora/checkpoints/step-00000001") != trained
    last_step = "runs/lora/01-lora/steps/step-00000002"
    further = parse_config(recipe("--from", "runs/lora").stdout)
    assert (further.model.start, further.stages[0].lora.start) == ("base", str(tmp_path / last_step))

    shutil.rmtree("base")
    refused = ["text-to-video", "--prompt", "a dog", "--model", "runs/lora"]
    assert "no such model is there" in CliRunner().invoke(sample, refused).output
    write_wan(Path("base"), "2.2")
    assert "other weights" in CliRunner().invoke(sample, refused).output


@pytest.mark.long
def test_a_run_of_all_of_svds_weights_is_the_start_of_a_lora():
    tiny_random_model("text_to_video", frames=4).save("base")
    run(shortened(recipe("--from", "base", "--all-weights").stdout))
    config = shortened(recipe("--from", "runs/all-weights").stdout)
    assert (config.model.family, Path(config.model.start).parent.name) == ("svd", "01-all-weights")
    lora = run(config)
    assert video("--model", "runs/lora") == video("--model", "runs/all-weights", "--lora", lora)
    assert any("spatial_res_block.conv1" in key for key in read_lora(lora)[1])
    assert "`all-weights/01-all-weights/model`" in (lora / "README.md").read_text()
    second = recipe("--from", "base")
    assert parse_config(second.stdout).output == "runs/lora-2"
    assert "written to runs/lora-2" in second.stderr


@pytest.mark.parametrize(
    ("name", "task", "stages", "guidance", "shift"),
    [
        ("Wan2.1-T2V-1.3B", "text_to_video", ["lora"], 6, 8),
        ("Wan2.1-T2V-14B", "text_to_video", ["lora"], 5, 5),
        ("Wan2.1-I2V-14B-480P", "image_to_video", ["lora"], 5, None),
        ("Wan2.1-I2V-14B-720P", "image_to_video", ["lora"], 5, None),
        ("Wan2.2-TI2V-5B", "text_to_video", ["lora"], 5, 5),
        ("Wan2.2-T2V-A14B", "text_to_video", ["high-noise", "low-noise"], 4, 12),
        ("Wan2.2-I2V-A14B", "image_to_video", ["high-noise", "low-noise"], 3.5, 5),
    ],
)
def test_each_published_wan_is_recognized_with_its_makers_settings(name, task, stages, guidance, shift):
    config = parse_config(recipe("--from", f"Wan-AI/{name}-Diffusers").stdout)
    assert [(stage.name, stage.task) for stage in config.stages] == [(each, task) for each in stages]
    assert (config.saving.validation_guidance, config.saving.validation_shift) == (guidance, shift)


def test_the_recipe_takes_a_task_an_expert_and_ones_own_prompts_and_images(wan_of):
    Image.new("RGB", (40, 30)).save("photo.png")
    own = ("--image", "photo.png", "--prompt", "a cat: jumping", "--trigger-word", "zq")
    done = recipe("--from", wan_of("2.2"), *own)
    config = parse_config(done.stdout)
    assert config.stages[0].task == "image_to_video"
    assert (config.saving.validation_prompts, config.saving.validation_images) == (("a cat: jumping",), ("photo.png",))
    assert parse_config(recipe("--from", wan_of("2.2"), "--task", "image-to-video").stdout).stages == (
        replace(config.stages[0], trigger_word=""),
    )
    (stage,) = parse_config(recipe("--from", wan_of("A14B"), "--expert", "low-noise").stdout).stages
    assert stage.expert == "low_noise"


@pytest.mark.parametrize("size", [(64, 64), (112, 64), (48, 64)])
def test_small_clips_of_any_shape_are_not_enlarged(wan, size):
    decide(Path("dataset"), "shaped")
    export(Path("dataset"), "shaped", [clip(0, frames=22, rate=24, size=size)])
    (stage,) = parse_config(recipe("--from", wan, "--finetune", "shaped").stdout).stages
    assert (stage.height, stage.width, stage.aspect_buckets) == (*size, False)


def test_two_short_clips_get_lengths_of_their_own_beside_photos(wan):
    decide(Path("dataset"), "mixed")
    clips = [clip(n, frames=frames, rate=24, size=(32, 48)) for n, frames in enumerate([130] * 6 + [50, 80])]
    export(Path("dataset"), "mixed", [*clips, clip(9, frames=44, rate=8, size=(32, 48))])
    write_photos(Path("photos"), 2)
    done = recipe("--from", wan, "--finetune", "mixed", "--photos", "photos", "--trigger-word", "mine")
    (stage,) = parse_config(done.stdout).stages
    assert (stage.lengths, stage.fps, stage.trigger_word, done.exit_code) == ((81, 53, 33, 1), (16, 16), "mine", 0)
    assert "11 samples in shapes 81x32x48 (7), 53x32x48 (1), 33x32x48 (1), 1x32x48 (2)" in done.stderr
    assert "1 clip is slower than 16 fps" in done.stderr


def test_photos_alone_train_a_lora_whose_validation_makes_videos(wan):
    write_photos(Path("photos"), 3)
    Path("photos/photo.0.txt").unlink()
    arguments = ["recipe", "photos", "--from", str(wan)]
    said = CliRunner().invoke(train, arguments).stderr
    assert "no caption for 1 photo (photo.0.jpg)" in said
    assert "--trigger-word" in said
    assert "clipmill score" not in said
    config = shortened(CliRunner().invoke(train, [*arguments, "--trigger-word", "mine"]).stdout)
    assert (config.stages[0].lengths, config.stages[0].uncaptioned) == ((81, 1), "train")
    saving = replace(config.saving, validate_every=2, validation_steps=1)
    lora = run(replace(config, saving=saving, stages=(replace(config.stages[0], frames=9),)))
    (file,) = lora.parent.glob("samples/*.mp4")
    with av.open(file) as made:
        assert (made.streams.video[0].frames, made.streams.video[0].average_rate) == (9, 16)
    assert json.loads(file.with_suffix(".json").read_text())["prompt"] == "mine"
    assert "**Trigger word:** `mine`" in (lora / "README.md").read_text()


def test_a_saved_tier_for_fine_tuning_is_offered():
    start = ("--from", "Wan-AI/Wan2.2-TI2V-5B-Diffusers")
    assert "--finetune finetune" not in recipe(*start).stderr
    decide(Path("dataset"), "finetune")
    assert "`--finetune finetune` takes the decision finetune (" in recipe(*start).stderr


def test_what_is_missing_is_named_with_its_commands():
    decide(Path("dataset"), "bare")
    arguments = ("--from", "Wan-AI/Wan2.2-TI2V-5B-Diffusers", "--finetune", "bare")
    done = recipe(*arguments)
    said = done.stderr
    assert done.exit_code == 1, "without its export, the run file is not fitted and cannot run"
    assert "hf download Wan-AI/Wan2.2-TI2V-5B-Diffusers --local-dir Wan2.2-TI2V-5B-Diffusers" in said
    assert "clipmill export dataset --decision bare" in said
    assert re.search(r"those of the decision bare \(\d+ of \d+ clips?\)", said)
    export(Path("dataset"), "bare", [(*clip(0, caption_spatial="", caption_temporal="")[:3], "")])
    assert "clipmill score dataset --set models.profile=small" in recipe(*arguments).stderr
    of_svd = recipe("--from", "stabilityai/stable-video-diffusion-img2vid-xt", "--finetune", "bare")
    assert parse_config(of_svd.stdout).stages[0].task == "image_to_video"
    assert "clipmill score" not in of_svd.stderr


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--from Wan-AI/Wan2.1-VACE-14B-diffusers", "VACE-14B-diffusers is none of"),
        ("--from Wan-AI/Wan2.1-T2V-14B-Diffusers --task image-to-video", "is a model for text-to-video"),
        ("--from Wan-AI/Wan2.1-T2V-14B-Diffusers --expert low-noise", "only one network"),
        ("--from Wan-AI/Wan2.1-T2V-14B-Diffusers --lora nothing", "nothing is missing"),
        ("--from Wan-AI/Wan2.1-I2V-14B-480P-Diffusers --image nothing.jpg", "no such file"),
        ("--from Wan-AI/Wan2.2-T2V-A14B-Diffusers --all-weights", "only as LoRAs"),
        ("--prompt cats", "goes with --from"),
        ("--from nothing", "is no folder"),
        ("--from dataset", "holds no model"),
        ("--from dataset --finetune other", "no decision 'other'"),
        ("--from dataset --tiny", "takes none of"),
        ("--all-weights", "goes with --from"),
        ("--trigger-word mine", "goes with --from"),
        ("--from dataset --trigger-alone", "goes with --trigger-word"),
        ("--from dataset --photos dataset", "no folder with photos"),
        ("--from stabilityai/stable-video-diffusion-img2vid --trigger-word mine", "SVD reads no text"),
    ],
)
def test_what_cannot_be_fine_tuned_is_refused(arguments, message):
    done = recipe(*arguments.split())
    assert (done.stdout, done.exit_code > 0) == ("", True)
    assert message in done.stderr
