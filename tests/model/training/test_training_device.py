"""Training in bfloat16 with the real compiler, on the CPU or, in `make test-gpu`, on GPUs.

The network has one level, with every kind of block. All runs have one shape, so they can share kernels.
It reads text: for one clip with a single token in bfloat16, torch 2.13 writes C++ that does not compile.
"""

import json
import os
import subprocess
import sys
from dataclasses import replace

import pytest
from torch._dynamo.utils import counters

from model.network.unet_config import PLAIN_DOWN, PLAIN_UP, UNetConfig
from model.tasks.random_model import tiny_random_model
from model.training.run import run
from model.training.run_file.config_file import parse_config
from tests.model.training.test_training_measure import measured
from tests.model.training.training_configs import written
from tests.on_gpu import DEVICE_VARIABLE
from tests.pipelines.service.service_rig import free_port

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

DEVICE = os.environ.get(DEVICE_VARIABLE, "cpu")
ONE_LEVEL = {
    "block_out_channels": (32,),
    "down_block_types": (PLAIN_DOWN,),
    "up_block_types": (PLAIN_UP,),
    "num_attention_heads": (2,),
    "norm_groups": 4,
}
RUN = """
output: {output}
data: {{shards: [{shards}], workers: 0}}
model: {{start: {start}}}
compute: {{precision: bf16, exact: false, micro_batch: 1, checkpointing: full, compile: {compile}}}
saving: {{validate_every: 0, log_every: 1}}
stages:
  - {{preset: video-320, tiny: true, name: a, height: 32, width: 32, frames: 2, global_batch: 2,
     warmup_steps: 1, steps: {steps}}}
"""


@pytest.fixture(scope="module")
def config_of(tmp_path_factory, shards):
    """Runs start from weights without the zeros of a fresh network, so every layer has a gradient at once."""
    start, tiny = tmp_path_factory.mktemp("start") / "model", UNetConfig.tiny
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(UNetConfig, "tiny", lambda **changes: tiny(**changes, **ONE_LEVEL))
        tiny_random_model("text_to_video", frames=2).save(start)

    def config(output, *, steps=4, is_compiled=False):
        return parse_config(RUN.format(output=output, shards=shards, start=start, steps=steps, compile=is_compiled))

    return config


@pytest.fixture(scope="module")
def undisturbed(tmp_path_factory, config_of):
    output = tmp_path_factory.mktemp("undisturbed")
    run(config_of(output))
    return output


def assert_alike(output, undisturbed):
    """Kernels of a GPU add in any order, so the bits may differ."""
    for key, tolerance in [("loss", 0.005), ("grad_norm", 0.05)]:
        found, expected = metric(output, key), metric(undisturbed, key)
        print(f"{key}: {found}, and of one undisturbed rank: {expected}")
        assert found == pytest.approx(expected, rel=tolerance)


def metric(output, key):
    return [json.loads(line)[key] for line in (output / "01-a/metrics.jsonl").read_text().splitlines()]


def test_compiled_gradients_are_the_plain_ones(tmp_path, config_of):
    counters.clear()
    output, report = measured(tmp_path, config_of(tmp_path / "run", is_compiled=True))
    (stage,) = report["stages"]
    print(output, stage["compiled_gradients"])
    assert (report["machines"]["device"] == "CPU") == (DEVICE == "cpu")
    assert "compiled" in stage["layout"]
    assert counters["inductor"]
    assert not counters["graph_break"]
    assert stage["compiled_gradients"]["agrees"]
    assert stage["compiled_gradients"]["worst"] > 0, "other kernels round differently"


def test_a_resumed_run_has_the_losses_of_an_undisturbed_one(tmp_path, config_of, undisturbed, caplog):
    caplog.set_level("INFO", "clipmill.train")
    run(config_of(tmp_path, steps=2))
    config = config_of(tmp_path)
    run(replace(config, data=replace(config.data, workers=1)))  # whose batches reach a GPU through shared memory
    assert "resumes from step 2" in caplog.text
    assert f"available on {DEVICE}" in caplog.text
    assert_alike(tmp_path, undisturbed)


def test_two_ranks_train_compiled_as_one_does_uncompiled(tmp_path, config_of, undisturbed):
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2"]
    torchrun += ["--master-addr=127.0.0.1", f"--master-port={free_port()}"]
    config = written(tmp_path, config_of(tmp_path / "run", is_compiled=True))
    ended = subprocess.run([*torchrun, "-m", "model.commands.train", config], capture_output=True, text=True)
    print(ended.stdout, ended.stderr)
    assert ended.returncode == 0
    assert f"available on {DEVICE}" in ended.stderr
    assert "runs uncompiled" not in ended.stderr
    assert_alike(tmp_path / "run", undisturbed)
