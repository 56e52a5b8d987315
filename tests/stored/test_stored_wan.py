"""A release's interrupted LoRA of Wan resumes with that release's losses, on clips and on its latents."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file

from tests.stored.answers import run
from tests.stored.make_wan import LORA, LOSSES, RUNS, STEPS, STOPPED_AFTER
from tests.stored.stored import unpacked

ARCHIVES = sorted(Path(__file__).with_name("wan").glob("*.tar.xz"))


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.name.partition(".")[0])
def place(request: pytest.FixtureRequest) -> Iterator[Path]:
    with unpacked(request.param) as folder:
        yield folder


def losses(log: Path) -> list[float]:
    return [json.loads(line)["loss"] for line in log.read_text().splitlines()]


def weights(path: Path) -> torch.Tensor:
    return torch.cat([weight.flatten() for _, weight in sorted(load_file(path).items())])


@pytest.mark.parametrize("name", RUNS)
def test_an_interrupted_lora_ends_with_the_same_losses_and_weights(place: Path, name: str) -> None:
    log, end = place / name / LOSSES, place / f"{name}-to-its-end"
    before = log.read_text()
    assert len(losses(log)) == STOPPED_AFTER
    run("train", place / f"{name}.yaml")
    assert log.read_text().startswith(before)
    assert len(losses(log)) == STEPS
    assert losses(log) == pytest.approx(losses(end / log.name), rel=1e-4)
    now, expected = weights(place / name / LORA), weights(end / Path(LORA).name)
    assert (now - expected).norm() < 0.01 * expected.norm()


def test_a_finished_lora_is_sampled(place: Path) -> None:
    options = ["--model", place / "wan", "--lora", place / "on-clips-to-its-end" / Path(LORA).name, "--steps", 2]
    options += ["--frames", 5, "--size", "32x32", "-o", place / "sampled.mp4"]
    run("sample", "text-to-video", "--prompt", "a square", *options)
    assert (place / "sampled.mp4").stat().st_size
