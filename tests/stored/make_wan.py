"""The sample of interrupted LoRAs of tiny Wans.

wan/, a14b/           the models with their random weights, so that later changes to the tests' tiny ones do not matter
videos/, dataset/     captioned videos at 24, 25 and 30 fps, where the model has 16, and their dataset; one is rotated
photos/               captioned photos
precomputed/          the latents of the clips
NAME.yaml, NAME/      a run as `train recipe` writes it, but smaller, and stopped after three steps of its last stage
NAME-to-its-end/      the losses and the LoRA of that stage, when the release resumed the run
sampled/              the frames that the release made with the stopped run `experts`
"""

import os
import shutil
import signal
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from pipelines.commands.main import main as clipmill
from tests.model.families.tiny_wan import write_wan
from tests.model.training.test_training_unattended import before_step
from tests.model.training.training_shards import encode, moving_square, write_photos
from tests.pipelines.job.in_process import in_process
from tests.stored.answers import run
from tests.stored.stored import PLACE

RUNS = {"on-clips": "01-lora", "on-latents": "01-lora", "experts": "02-low-noise"}
"""The last stage of each run. `experts` also trains on the photos, with a trigger word."""
STOPPED_AFTER, STEPS = 3, 10
LOSSES, LORA = "metrics.jsonl", "lora/pytorch_lora_weights.safetensors"
SAMPLE = ["text-to-video", "--model", PLACE / "experts", "--prompt", "mystyle, a square", "--dtype", "float32"]
SAMPLE += ["--seed", 5, "--steps", 4, "--frames", 5, "--size", "32x32"]


def make(place: Path) -> Path:
    wan, a14b = write_wan(place / "wan"), write_wan(place / "a14b", "A14B")
    photos = write_photos(place / "photos", 4)
    make_dataset(place)
    write_run_file(place, "on-clips", "--from", wan)
    write_run_file(place, "on-latents", "--from", wan, data=place / "precomputed")
    write_run_file(place, "experts", "--from", a14b, "--photos", photos, "--trigger-word", "mystyle")
    run("train", "precompute", place / "on-clips.yaml", "-o", place / "precomputed")
    for name in RUNS:
        stop_a_run(place, name)
        keep_its_end(place, name)
    run("sample", *SAMPLE, "-o", place / "sampled")
    return place


def make_dataset(place: Path) -> None:
    """Curate six videos, each of one shot."""
    videos = place / "videos"
    videos.mkdir()
    for seed, rate in enumerate((24, 25, 30) * 2):
        frames = moving_square(seed, 40, 72, 128, dx=1)
        (videos / f"{seed}.mp4").write_bytes(encode(frames, rate, rotation=90 if seed == 0 else 0))
        (videos / f"{seed}.txt").write_text(f"square {seed} moves")
    with in_process():
        run("curate", videos, "-o", place / "dataset", "--preset=none", "--set=clips.min=1s", "--set=scores.text=off")


def write_run_file(place: Path, name: str, *options: object, data: Path | None = None) -> None:
    """Write the recipe's run file, with its frame rates and a size that takes seconds."""
    recipe = CliRunner().invoke(clipmill, ["train", "recipe", str(place / "dataset"), *map(str, options)])
    assert recipe.exit_code == 0, recipe.output
    run_file = yaml.safe_load(recipe.stdout)
    run_file["output"] = str(place / name)
    run_file["data"]["workers"] = 0
    if data:
        run_file["data"]["shards"] = [str(data)]
    run_file["compute"] = {"precision": "fp32"}
    run_file["saving"] = {"every": 5, "keep": 1, "validate_every": 0, "log_every": 1}
    for stage in run_file["stages"]:
        stage |= {"frames": 5, "frame_buckets": [1, 5] if "--photos" in options else [], "height": 32, "width": 32}
        stage |= {"steps": STEPS, "lora": {"rank": 4, "alpha": 8}, "global_batch": 2, "learning_rate": 0.01}
    (place / f"{name}.yaml").write_text(yaml.safe_dump(run_file, sort_keys=False))


def stop_a_run(place: Path, name: str) -> None:
    """Train until SIGTERM makes the run save and end."""

    def stop_the_last_stage() -> None:
        if (place / name / RUNS[name] / LOSSES).exists():
            os.kill(os.getpid(), signal.SIGTERM)

    with pytest.MonkeyPatch.context() as patch:
        before_step(patch, STOPPED_AFTER, stop_the_last_stage)
        stopped = CliRunner().invoke(clipmill, ["train", str(place / f"{name}.yaml")])
    assert stopped.exit_code == 143, stopped.output
    for folder in (place / name).glob("*/tensorboard"):
        shutil.rmtree(folder)  # its files are called by the machine


def keep_its_end(place: Path, name: str) -> None:
    """Resume the run, keep its results, and put the stopped run back."""
    shutil.copytree(place / name, place / "stopped")
    run("train", place / f"{name}.yaml")
    end = place / f"{name}-to-its-end"
    end.mkdir()
    for result in (LOSSES, LORA):
        shutil.copy(place / name / RUNS[name] / result, end)
    shutil.rmtree(place / name)
    (place / "stopped").rename(place / name)
