"""Never lose work, and the same bits whatever the number of ranks: joint training and a LoRA, wherever they were ended.

All tests compare with one run on a single rank that nobody disturbs.
"""

import json
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file

from model.training.checkpoints.manifest import steps_in
from tests.model.training.training_runs import STEPS, chain, finish, result, same_bits, signal_when, start, write_config

pytestmark = [pytest.mark.xdist_group("ranks"), pytest.mark.timeout(1500)]

STAGE = "01-joint-image-video"
UNET, LORA = (
    f"{STAGE}/model/unet/diffusion_pytorch_model.safetensors",
    "02-camera-static/lora/adapter_model.safetensors",
)
# The second rank fails in the middle of the network, where the first would be waiting for its weights.
SMALL_CARD = """
import os, torch
from model.commands.train import train
from model.network.resnet import Upsample

def forward(self, x, fits=Upsample.forward):
    if os.environ["RANK"] == "1" and len(x) > 4:
        raise torch.OutOfMemoryError("CUDA out of memory")
    return fits(self, x)

Upsample.forward = forward
train()
"""


def _numbers(output: Path) -> list[dict[str, Any]]:
    path = output / STAGE / "metrics.jsonl"
    return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []


def _config(folder: Path, shards: Path, **changes: Any) -> Path:
    (folder / "c.yaml").write_text(chain(folder / "run", shards, **changes))
    return folder / "c.yaml"


def _logs(folder: Path) -> str:
    return "\n".join(p.read_text()[-1500:] for p in sorted(folder.glob("log*")))


@pytest.fixture(scope="module")
def one_rank(tmp_path_factory: pytest.TempPathFactory, several_shards: Path) -> Path:
    folder = tmp_path_factory.mktemp("one")
    config = _config(folder, several_shards, every=100, saving=", peak_tflops: 1.0")
    assert finish(start(config, 1, folder / "log")) == [0], _logs(folder)
    return folder / "run"


def test_images_count_fewer_operations_than_clips(one_rank: Path) -> None:
    assert len({round(line["mfu"] / line["samples_per_s"], 5) for line in _numbers(one_rank)}) == 2


def test_a_run_stopped_and_killed_ends_on_the_same_bits_whatever_the_number_of_ranks(
    tmp_path: Path, several_shards: Path, one_rank: Path
) -> None:
    """4 ranks, SIGTERM; 3 ranks, SIGKILL; 1 rank with a loader process. An epoch of 9 clips is 2.25 batches of 4."""
    output, checkpoints = tmp_path / "run", tmp_path / "run" / STAGE / "checkpoints"
    processes = start(_config(tmp_path, several_shards, every=100), 4, tmp_path / "log-4")
    signal_when(processes, lambda: len(_numbers(output)) > 0, signal.SIGTERM)
    assert finish(processes) == [143] * 4, _logs(tmp_path)
    (stopped,) = steps_in(checkpoints)
    assert stopped == len(_numbers(output)), "the step that was reached is the one that was saved"
    processes = start(_config(tmp_path, several_shards, every=1), 3, tmp_path / "log-3")
    signal_when(processes, lambda: steps_in(checkpoints)[-1] > stopped, signal.SIGKILL)
    assert finish(processes) == [-signal.SIGKILL] * 3
    killed = steps_in(checkpoints)[-1]
    assert 0 < stopped < killed < STEPS
    last = start(_config(tmp_path, several_shards, every=100, workers=1), 1, tmp_path / "log-1")
    assert finish(last) == [0], _logs(tmp_path)
    assert f"resumes from step {killed}" in _logs(tmp_path)
    for weights in (UNET, LORA):
        assert same_bits(load_file(one_rank / weights), load_file(output / weights)) == []
    assert not list(checkpoints.glob("*.tmp"))
    batches = f"{STAGE}/batches/00000001.jsonl"
    assert (output / batches).read_text() == (one_rank / batches).read_text()


@pytest.mark.long
def test_muon_resumes_on_another_number_of_ranks(tmp_path: Path, several_shards: Path) -> None:
    for name, ranks, steps in [("whole", 1, 3), ("resumed", 2, 2), ("resumed", 1, 3)]:
        options = {"steps": steps, "every": 100, "more": "optimizer: muon"}
        config = write_config(tmp_path / "c.yaml", tmp_path / name, several_shards, **options)
        assert finish(start(config, ranks, tmp_path / "log")) == [0] * ranks, _logs(tmp_path)
    assert "resumes from step 2" in (tmp_path / "log.0.log").read_text()
    torch.testing.assert_close(result(tmp_path / "resumed"), result(tmp_path / "whole"))


@pytest.mark.long
def test_replicas_of_shards_train_alike(tmp_path: Path, several_shards: Path, one_rank: Path) -> None:
    """Two groups of two ranks (HSDP): the same losses and gradients, up to rounding. Each saves half of the tensors."""
    config = _config(tmp_path, several_shards, every=100, steps=2, compute=", replicate: 2", later="")
    assert finish(start(config, 4, tmp_path / "log")) == [0] * 4, _logs(tmp_path)
    assert len(list(tmp_path.glob(f"run/{STAGE}/checkpoints/*/*.distcp"))) == 4
    config = _config(tmp_path, several_shards, every=100, steps=3, later="")
    assert finish(start(config, 1, tmp_path / "log")) == [0], _logs(tmp_path)
    assert "resumes from step 2" in (tmp_path / "log.0.log").read_text()
    found = _numbers(tmp_path / "run")
    assert len(found) == 3
    for ours, theirs in zip(found, _numbers(one_rank), strict=False):
        assert ours["loss"] == pytest.approx(theirs["loss"], rel=1e-3)
        assert ours["grad_norm"] == pytest.approx(theirs["grad_norm"], rel=2e-2)


@pytest.mark.long
@pytest.mark.parametrize("replicate", [1, 2])
def test_one_exchange_a_step_trains_alike(tmp_path: Path, several_shards: Path, one_rank: Path, replicate: int) -> None:
    """Weights stay gathered and gradients stay local until the last of a rank's two micro-steps."""
    keys = f", exact: false, micro_batch: 1, replicate: {replicate}"
    config = _config(tmp_path, several_shards, every=100, steps=3, compute=keys, later="")
    assert finish(start(config, 2, tmp_path / "log")) == [0] * 2, _logs(tmp_path)
    assert replicate == 2 or "reshard_after_forward false, defer_reduce true" in (tmp_path / "log.0.log").read_text()
    for ours, theirs in zip(_numbers(tmp_path / "run"), _numbers(one_rank)[:3], strict=True):
        assert ours["loss"] == pytest.approx(theirs["loss"], rel=1e-4)
        assert ours["grad_norm"] == pytest.approx(theirs["grad_norm"], rel=1e-3)


@pytest.mark.long
def test_all_ranks_take_a_smaller_layout_when_one_runs_out_of_memory(tmp_path: Path, several_shards: Path) -> None:
    program = tmp_path / "small_card.py"
    program.write_text(SMALL_CARD)
    config = _config(tmp_path, several_shards, every=100, steps=1, compute=", exact: false", later="")
    launch = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2", "--master-addr=127.0.0.1"]
    ended = subprocess.run([*launch, "--master-port=29671", program, config], capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    assert "rank 1 ran out of memory, so all ranks take a smaller layout" in ended.stderr
    assert "layout: micro_batch 1 x 2" in ended.stderr
