"""A release's interrupted LoRAs of Wan resume with that release's losses: on clips, on latents, and of two experts."""

import json
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
import torch
import yaml
from click.testing import CliRunner
from safetensors.torch import load_file

from pipelines.commands.main import main
from tests.stored.answers import of_frames, run
from tests.stored.make_wan import LORA, LOSSES, RUNS, SAMPLE, STEPS, STOPPED_AFTER
from tests.stored.stored import HERE, unpacked

RELEASES = sorted(archive.name.partition(".")[0] for archive in HERE.glob("wan/*.tar.xz"))
WITH_EXPERTS = [release for release in RELEASES if release != "a3424b7"]
CASES = [(release, name) for release in RELEASES for name in RUNS if name != "experts" or release in WITH_EXPERTS]


@pytest.fixture
def place(release: str) -> Iterator[Path]:
    with unpacked(HERE / f"wan/{release}.tar.xz") as folder:
        yield folder


def losses(log: Path) -> list[float]:
    return [json.loads(line)["loss"] for line in log.read_text().splitlines()]


def weights(path: Path) -> torch.Tensor:
    return torch.cat([weight.flatten() for _, weight in sorted(load_file(path).items())])


@pytest.mark.parametrize(("release", "name"), CASES)
def test_an_interrupted_lora_ends_with_the_same_losses_and_weights(place: Path, name: str) -> None:
    stage, end = place / name / RUNS[name], place / f"{name}-to-its-end"
    log = stage / LOSSES
    before = log.read_text()
    saved = {path: path.read_bytes() for path in (place / name).glob("*/steps/**/*.safetensors")}
    assert len(losses(log)) == STOPPED_AFTER
    run("train", place / f"{name}.yaml")
    assert log.read_text().startswith(before)
    assert len(losses(log)) == STEPS
    assert losses(log) == pytest.approx(losses(end / LOSSES), rel=1e-4)
    now, expected = weights(stage / LORA), weights(end / Path(LORA).name)
    assert (now - expected).norm() < 0.01 * expected.norm()
    assert [path for path, data in saved.items() if path.read_bytes() != data] == []


@pytest.mark.parametrize("release", RELEASES)
def test_a_finished_lora_is_sampled(place: Path) -> None:
    options = ["--model", place / "wan", "--lora", place / "on-clips-to-its-end" / Path(LORA).name, "--steps", 2]
    options += ["--frames", 5, "--size", "32x32", "-o", place / "sampled.mp4"]
    run("sample", "text-to-video", "--prompt", "a square", *options)
    assert (place / "sampled.mp4").stat().st_size


@pytest.mark.parametrize("release", WITH_EXPERTS)
def test_a_stopped_run_of_two_experts_makes_the_same_video(place: Path) -> None:
    run("sample", *SAMPLE, "-o", place / "now")
    before, now = of_frames(place / "sampled"), of_frames(place / "now")
    assert before.shape == now.shape
    assert np.abs(before - now).max() <= 2, "of 255; processors round differently"


@pytest.mark.parametrize("release", WITH_EXPERTS)
def test_a_new_run_can_start_from_each_experts_lora(place: Path) -> None:
    high, low = place / "experts/01-high-noise" / LORA, place / "experts-to-its-end" / Path(LORA).name
    arguments = ["train", "recipe", place / "dataset", "--from", place / "a14b", "--lora", low, "--lora", high]
    recipe = CliRunner().invoke(main, [str(each) for each in arguments])
    assert recipe.exit_code == 0, recipe.output
    starts = {stage["expert"]: stage["lora"]["start"] for stage in yaml.safe_load(recipe.stdout)["stages"]}
    assert starts == {"high_noise": str(high), "low_noise": str(low)}
