"""Weights & Biases, with its real client: offline, without error reports, and in a namespace without a network."""

import json
import os
import struct
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from model.training.run import run
from model.training.run_file.config_file import ConfigError, render
from tests.model.training.training_configs import FEW, small_run
from tests.outside_trainers.environments import WITHOUT_NETWORK

BLOCK_BYTES, HEADER_BYTES, ENDS_A_RECORD = 32768, 7, (1, 4)
IN_TURN = """
import socket, sys
from model.training.run import run
from model.training.run_file.config_file import parse_config

assert [name for _, name in socket.if_nameindex()] == ["lo"]
for text in sys.argv[1:]:
    run(parse_config(text))
"""


def with_wandb(config):
    return replace(config, saving=replace(config.saving, wandb="shapes"))


def records(path: Path) -> list:
    """Those of the client's log, which has LevelDB's format."""
    from wandb.proto.wandb_internal_pb2 import Record

    data, at, parts, found = path.read_bytes(), HEADER_BYTES, b"", []
    while at + HEADER_BYTES <= len(data):
        if (left := -at % BLOCK_BYTES) and left < HEADER_BYTES:
            at += left
            continue
        _, size, kind = struct.unpack_from("<IHB", data, at)
        parts += data[at + HEADER_BYTES : at + HEADER_BYTES + size]
        at += HEADER_BYTES + size
        if kind in ENDS_A_RECORD:
            found.append(Record.FromString(parts))
            parts = b""
    return found


def train_without_a_network(folder: Path, *configs, **variables: str) -> str:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("WANDB_")}
    environment |= {"WANDB_MODE": "offline", "WANDB_ERROR_REPORTING": "false", "HOME": str(folder)} | variables
    command = [*WITHOUT_NETWORK, sys.executable, "-c", IN_TURN, *map(render, configs)]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stderr
    return done.stderr


@pytest.mark.long
def test_stages_and_restarts_are_one_run_with_metrics_and_videos(tmp_path, shards, monkeypatch):
    def chain(steps, *later):
        first = f"preset: video-256, name: a, frames: 3, steps: {steps}, {FEW}"
        return with_wandb(small_run(tmp_path / "run", shards, first, *later, validate=2))

    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    train_without_a_network(tmp_path, chain(1), chain(2, f"preset: video-256, name: b, frames: 3, steps: 1, {FEW}"))
    logs = [records(path) for path in sorted(tmp_path.glob("run/wandb/offline-run-*/*.wandb"))]
    runs = {
        (each.run.project, each.run.run_id, each.run.display_name) for log in logs for each in log if each.run.run_id
    }
    assert runs == {("shapes", json.loads((tmp_path / "run/attempts.json").read_text())["attempts"][0]["id"], "run")}
    histories = [each.history.item for log in logs for each in log if each.history.item]
    rows = [{".".join(item.nested_key) or item.key: json.loads(item.value_json) for item in row} for row in histories]
    assert [(row.get("a/step"), row.get("b/step")) for row in rows] == [(1, None), (2, None), (None, 1)]
    lines = [json.loads(line) for line in (tmp_path / "run/01-a/metrics.jsonl").read_text().splitlines()]
    assert [row["a/loss"] for row in rows[:2]] == pytest.approx([line["loss"] for line in lines], rel=1e-5)
    sampled = sorted(tmp_path.glob("run/0*/samples/*.mp4"))  # each step is a regular one or a stage's last
    sent = sorted(tmp_path.glob("run/wandb/offline-run-*/files/media/videos/**/*.mp4"))
    for row, video, copy in zip(rows, sampled, sent, strict=True):
        assert copy.read_bytes() == video.read_bytes()
        assert json.loads(video.with_suffix(".json").read_text())["prompt"] in json.dumps(row)


@pytest.mark.long
def test_a_client_that_fails_does_not_end_the_run(tmp_path, shards):
    config = with_wandb(small_run(tmp_path / "run", shards, f"preset: image-to-video-320, name: a, steps: 1, {FEW}"))
    assert "a continues without it" in train_without_a_network(tmp_path, config, WANDB_RUN_ID="no/id")
    assert (tmp_path / "run/01-a/model").exists()


def test_a_missing_client_is_named_before_anything_is_written(tmp_path, shards, monkeypatch):
    monkeypatch.setitem(sys.modules, "wandb", None)
    with pytest.raises(ConfigError, match="pip install wandb"):
        run(with_wandb(small_run(tmp_path / "run", shards, f"preset: image-to-video-320, {FEW}")))
    assert not (tmp_path / "run").exists()
