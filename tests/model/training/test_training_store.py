"""A run whose output is on an object store: a real S3 server."""

import json
import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from curation.dataset import lease as _lease
from curation.dataset.storage import Storage
from model.training._output import StorePath, file_sizes
from model.training.checkpoints.checkpoint import CheckpointProblem
from model.training.checkpoints.on_demand import export_checkpoint
from model.training.run import run
from model.training.run_file.config_file import ConfigError
from tests.model.training.training_configs import FEW, small_run
from tests.model.training.training_runs import write_config

pytestmark = pytest.mark.xdist_group("seaweedfs")
UNET = "unet/diffusion_pytorch_model.safetensors"


def _without_random_names(names):
    return sorted(re.sub(r"_\w{12}\.distcp", "", name) for name in names if "tfevents" not in name)


def test_a_chain_resumes_from_the_store_and_ends_as_on_a_disk(s3_bucket, shards, tmp_path, monkeypatch):
    def chain(output, steps, *later):
        first = f"preset: image-to-video-320, name: a, steps: {steps}, {FEW}"
        config = small_run(output, shards, first, *later, every=1, validate=3)
        return replace(config, saving=replace(config.saving, keep=2))

    def refuse(*_):
        raise OSError("the store is gone")

    monkeypatch.chdir(tmp_path)
    url, lora = f"{s3_bucket}/run", "preset: camera-horizontal, name: b, steps: 1"
    store = Storage(url)
    run(chain(url, 1))
    first_line = store.read("01-a/metrics.jsonl")
    store.write("01-a/checkpoints/step-00000002/__7_0.distcp", b"left by a killed run")
    with monkeypatch.context() as patched:
        patched.setattr("model.training.checkpoints.export._save", refuse)
        with pytest.raises(CheckpointProblem, match="the store is gone"):
            run(chain(url, 3))  # the result of one step is still there, and must not count
    assert str(run(chain(url, 3, lora))) == f"{url}/02-b/lora"
    assert not list(tmp_path.iterdir())

    run(chain("disk", 3, lora))
    for name in (f"01-a/model/{UNET}", "02-b/lora/adapter_model.safetensors"):
        assert store.read(name) == Path("disk", name).read_bytes()
    stored, local = (_without_random_names(file_sizes(f)) for f in (StorePath(url), Path("disk")))
    assert stored == [name for name in local if name != ".lock"]
    assert store.list("01-a/tensorboard")
    metrics = store.read("01-a/metrics.jsonl")
    assert metrics.startswith(first_line), "step 1 was not taken again"
    assert [json.loads(line)["step"] for line in metrics.splitlines()] == [1, 2, 3]
    exported = export_checkpoint(chain(url, 3, lora), "a", None, tmp_path / "exported")
    assert (exported / UNET).read_bytes() == store.read(f"01-a/model/{UNET}")


def test_an_output_that_cannot_be_had_is_refused_before_training(s3_bucket, shards, monkeypatch):

    monkeypatch.setattr(_lease, "RENEW_S", 0.1)
    with _lease.leased(Storage(f"{s3_bucket}/run")), pytest.raises(ConfigError, match="is writing to it now"):
        run(small_run(f"{s3_bucket}/run", shards, "preset: video-320"))
    with pytest.raises(ConfigError, match="output: nosuch://x cannot be opened"):
        run(small_run("nosuch://x", shards, "preset: video-320"))


@pytest.mark.long
def test_two_ray_workers_train_a_bf16_lora_from_and_to_the_store_and_one_process_resumes(s3_bucket, shards, tmp_path):

    StorePath(f"{s3_bucket}/shards").upload(shards)

    def config(output, steps):
        settings = {"steps": steps, "workers": 1, "precision": "bf16", "more": "lora: {rank: 2}"}
        return write_config(tmp_path / "run.yaml", output, f"'{s3_bucket}/shards'", **settings)

    command = [sys.executable, "-m", "model.commands.train", config(f"{s3_bucket}/run", 1)]
    subprocess.run([*command, "--ray", "--address", "local", "--workers", "2", "--retries", "0"], check=True)
    subprocess.run([*command[:-1], config(f"{s3_bucket}/run", 2)], check=True)
    subprocess.run([*command[:-1], config(tmp_path / "disk", 2)], check=True)
    store, name = Storage(f"{s3_bucket}/run"), "01-stage/lora/adapter_model.safetensors"
    assert any(file.startswith("__1_") for file in store.list("01-stage/checkpoints/step-00000001"))
    assert store.read(name) == (tmp_path / "disk" / name).read_bytes()
