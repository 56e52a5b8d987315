"""Nothing makes a micro-step wait, and a run that waits for its data says so."""

import gzip
import json
import logging
from dataclasses import replace

import numpy as np
import pytest
import torch
from click.testing import CliRunner

from model.commands.train import train
from model.data.order import Streams
from model.data.sample import TrainingSample
from model.families.svd.encode import Encoder
from model.families.svd.starting_point import starting_point
from model.training.reports.metrics import DataWait
from model.training.run import run
from model.training.run_file.presets import preset
from tests.model.training.device_waits import DeviceWaits, waits_of_a_pass
from tests.model.training.training_configs import FEW, small_run, written


def test_a_blocking_copy_is_counted():
    with DeviceWaits() as waits:
        torch.ones(2).to("meta").new_tensor([1.0])
    assert len(waits.found) == 2


@pytest.mark.parametrize(
    "name", [pytest.param("video-256", marks=pytest.mark.long), "image-to-video-320", "interpolation"]
)
def test_a_pass_never_waits_for_the_device(tmp_path, name):
    config = small_run(tmp_path, tmp_path, f"preset: {name}")
    (stage,) = config.stages
    model = starting_point(config, stage, None)
    for part in model.modules():
        part.to("meta")
    sample = TrainingSample(0, "", "", 6.0, 0.5, "a dog", 0.0, np.zeros((stage.frames, 32, 32, 3), np.uint8))
    assert waits_of_a_pass(Encoder(model, stage, Streams(0), torch.device("meta")), [sample] * 2) == []


def test_a_step_can_be_traced(tmp_path, shards):
    config = small_run(tmp_path, shards, f"preset: image-to-video-320, {FEW}")
    run(replace(config, saving=replace(config.saving, trace_step=2)))
    (trace,) = tmp_path.glob("*/traces/step-00000002.json.gz")
    assert "aten::conv2d" in {event["name"] for event in json.loads(gzip.decompress(trace.read_bytes()))["traceEvents"]}


def test_a_stage_that_waits_for_data_says_so_once(caplog):
    watch = DataWait(preset("image-finetune"))
    with caplog.at_level(logging.WARNING):
        for waited_s in [100.0] + [0.1] * 20:
            watch.add_step(2.0, waited_s)
        assert not caplog.records
        for _ in range(20):
            watch.add_step(2.0, 1.0)
    (message,) = caplog.messages
    assert "waits for data 50 % of the time. To feed it, set `image_frames: near_keyframes`" in message


def test_validate_says_how_many_cores_a_gpu_needs(tmp_path, shards):
    path = written(tmp_path, small_run(tmp_path / "run", shards, "preset: image-to-video-320, global_batch: 512"))
    output = CliRunner().invoke(train, ["validate", path, "--memory-gib", "80", "--cores", "2"]).output
    assert "cores for decoding, and has 1. To feed it" in output
    assert "`clipmill export DATASET --decision NAME --size 32x32`" in output
