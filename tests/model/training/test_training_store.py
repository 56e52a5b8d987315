"""A run whose output is on an object store: a real S3 server."""

import json
import re
import subprocess
import sys
import threading
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest
import torch

from curation.storage import locks as _lease
from curation.storage.storage import Storage
from model.data.shards import find_shards, member_of, open_shard
from model.training._output import StorePath, file_sizes
from model.training.checkpoints.checkpoint import Checkpointer
from model.training.checkpoints.manifest import CheckpointProblem
from model.training.launch.ranks import process_group
from model.training.output_lock import own_output
from model.training.run import run
from model.training.run_file.config_file import ConfigError
from model.training.tools.trained_models import export_checkpoint
from pipelines.dashboard.run.charts import Charts, series
from pipelines.dashboard.run.folder import RunFolder, Stage
from pipelines.dashboard.run.status import read_status
from tests.model.training.training_configs import FEW, small_run
from tests.model.training.training_runs import write_config
from tests.object_store import counting

pytestmark = pytest.mark.xdist_group("seaweedfs")
UNET = "unet/diffusion_pytorch_model.safetensors"


def _without_random_names(names):
    return sorted(re.sub(r"_\w{12}\.distcp", "", name) for name in names if "tfevents" not in name)


@pytest.mark.long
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
        patched.setattr("model.training.export._save", refuse)
        with pytest.raises(CheckpointProblem, match="the store is gone"):
            run(chain(url, 3))  # the result of one step is still there, and must not count
    assert str(run(chain(url, 3, lora))) == f"{url}/02-b/lora"
    assert not list(tmp_path.iterdir())

    run(chain("disk", 3, lora))
    for name in (f"01-a/model/{UNET}", "02-b/lora/adapter_model.safetensors"):
        assert store.read(name) == Path("disk", name).read_bytes()
    stored, local = (_without_random_names(file_sizes(f)) for f in (StorePath(url), Path("disk")))
    stored = [name for name in stored if not name.startswith("01-a/samples/step-00000001")]  # it had ended there
    assert stored == [name for name in local if name != ".lock"]
    assert store.list("01-a/tensorboard")
    metrics = store.read("01-a/metrics.jsonl")
    assert metrics.startswith(first_line), "step 1 was not taken again"
    assert [json.loads(line)["step"] for line in metrics.splitlines()] == [1, 2, 3]
    assert store.read("01-a/batches/00000001.jsonl") == Path("disk/01-a/batches/00000001.jsonl").read_bytes()
    assert read_status(RunFolder(url)).state == "succeeded"
    losses = series(Charts().columns(RunFolder(url), Stage(1, "a", 3)), 0, None)["loss"]["peaks"]
    assert [step for step, _ in losses] == [1, 2, 3]
    exported = export_checkpoint(chain(url, 3, lora), "a", None, tmp_path / "exported")
    assert (exported / UNET).read_bytes() == store.read(f"01-a/model/{UNET}")


def test_an_output_that_cannot_be_had_is_refused_before_training(s3_bucket, shards, monkeypatch):

    monkeypatch.setattr(_lease, "RENEW_S", 0.1)
    with _lease.leased(Storage(f"{s3_bucket}/run")), pytest.raises(ConfigError, match="is writing to it now"):
        run(small_run(f"{s3_bucket}/run", shards, "preset: video-320"))
    with pytest.raises(ConfigError, match="output: nosuch://x cannot be opened"):
        run(small_run("nosuch://x", shards, "preset: video-320"))


def test_a_store_that_is_down_is_waited_for(s3_bucket, seaweedfs, shards, monkeypatch):
    """It comes back when a pause begins. The client's own retries are turned off."""
    down, outages, streaming = threading.Event(), [], Storage.streaming

    def pauses():
        yield 0.0  # taken before the first attempt
        while True:
            down.clear()
            yield 0.0

    def in_an_outage(work):
        down.set()
        result = work()
        assert not down.is_set()
        return result

    def streaming_into_an_outage(*arguments):
        if not outages:
            outages.append(down.set())
        return streaming(*arguments)

    StorePath(f"{s3_bucket}/shards").upload(shards)
    with counting(seaweedfs, down=down) as (endpoint, _), process_group(threads=0, cpu=True), ExitStack() as stack:
        monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)
        monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
        monkeypatch.setattr("s3fs.S3FileSystem.retries", 1)
        monkeypatch.setattr("model.data.faults.pauses", pauses)
        monkeypatch.setattr(Storage, "streaming", streaming_into_an_outage)
        Storage(s3_bucket).fs.clear_instance_cache()
        (url,) = in_an_outage(lambda: find_shards([f"{s3_bucket}/shards"]))
        row = in_an_outage(lambda: open_shard(url)).table.to_pylist()[0]
        assert in_an_outage(lambda: member_of(url, row, "media")) in (shards / "000000.tar").read_bytes()
        in_an_outage(lambda: stack.enter_context(own_output(f"{s3_bucket}/run", None, "")))
        checkpointer = Checkpointer(StorePath(f"{s3_bucket}/run/checkpoints"), keep=1, asynchronous=False)
        in_an_outage(lambda: checkpointer.save(1, {"weight": torch.ones(4)}, {}, 0))
        state = {"weight": torch.zeros(4)}
        in_an_outage(lambda: checkpointer.resume(lambda manifest: checkpointer.load(manifest.step, state)))
    assert outages
    assert state["weight"].tolist() == [1, 1, 1, 1]


@pytest.mark.long
def test_two_ray_workers_train_a_bf16_lora_from_and_to_the_store_and_one_process_resumes(s3_bucket, shards, tmp_path):

    StorePath(f"{s3_bucket}/shards").upload(shards)

    def config(output, steps):
        settings = {"steps": steps, "workers": 1, "precision": "bf16", "more": "lora: {rank: 2, all_layers: true}"}
        return write_config(tmp_path / "run.yaml", output, f"'{s3_bucket}/shards'", **settings)

    command = [sys.executable, "-m", "model.commands.train", config(f"{s3_bucket}/run", 1)]
    subprocess.run([*command, "--ray", "--address", "local", "--workers", "2", "--retries", "0"], check=True)
    subprocess.run([*command[:-1], config(f"{s3_bucket}/run", 2)], check=True)
    subprocess.run([*command[:-1], config(tmp_path / "disk", 2)], check=True)
    store, name = Storage(f"{s3_bucket}/run"), "01-stage/lora/adapter_model.safetensors"
    assert any(file.startswith("__1_") for file in store.list("01-stage/checkpoints/step-00000001"))
    assert store.read(name) == (tmp_path / "disk" / name).read_bytes()
