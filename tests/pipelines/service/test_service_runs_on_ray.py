"""A training run of the service on a real cluster: it saves when stopped, and outlives Ray's head."""

import json
import os
import random
import time
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import pytest
import yaml

import clipmill
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.service_rig import Rig
from tests.pipelines.service.stepped_service import Service, exported_job
from tests.pipelines.service.test_service_runs import RUN

pytestmark = [pytest.mark.xdist_group("ray"), pytest.mark.timeout(1500)]  # wall seconds on a busy machine


def wait_until(rig: Rig, run: str, is_reached: Callable[[], object]) -> None:
    deadline = time.monotonic() + 400
    while not is_reached():
        assert rig.state(run) != "failed", rig.client.logs(run)
        assert time.monotonic() < deadline, (rig.client.jobs(), rig.client.logs(run))
        time.sleep(1)


def step_of(rig: Rig, run: str) -> int:
    return (rig.client.progress(run)["training"] or {"step": 0})["step"]


@pytest.mark.long
def test_a_run_saves_when_stopped_and_outlives_the_service_and_the_head(tmp_path: Path) -> None:
    kept = clipmill.open(exported_job(Service(tmp_path, FakeRay())), "default")
    kept[:1].drop()  # after the export, which the run must bring up to date
    changes = ["stages.0.steps=100000", "saving={every: 100000, every_minutes: 0, validate_every: 0}"]
    changes.append("compute={precision: fp32, checkpointing: none}")
    with mock.patch.dict(os.environ), Rig(tmp_path, tmp_path / "films") as rig:
        rig.client.submit_run(yaml.safe_dump(RUN), changes=changes)
        wait_until(rig, "first", lambda: step_of(rig, "first") >= 3)
        assert rig.state("first") == "running"
        trained_on = (tmp_path / "data/first/01-images/clips.txt").read_text().split()[::2]
        assert sorted(trained_on) == sorted(clip.clip_id for clip in kept)
        rig.client.cancel("first")
        assert rig.wait("first") == "cancelled"
        saved = step_of(rig, "first")
        assert list((tmp_path / "data/first/01-images/checkpoints").glob(f"*0{saved}")), rig.client.logs("first")

        rig.client.resume("first")
        rig.wait("first", until=("running",))
        assert rig.kill_service(random.Random(0))
        wait_until(rig, "first", lambda: step_of(rig, "first") > saved)
        assert rig.client.job("first")["attempt"] == 2

        rig.restart_cluster()
        attempts = tmp_path / "data/first/attempts.json"
        wait_until(rig, "first", lambda: len(json.loads(attempts.read_text())["attempts"]) == 3)
        lost = step_of(rig, "first")
        wait_until(rig, "first", lambda: step_of(rig, "first") > lost)
        rig.client.cancel("first")
        assert rig.wait("first") == "cancelled"
        assert [each["outcome"] for each in json.loads(attempts.read_text())["attempts"]] == [
            "stopped", "failed", "stopped",
        ]  # fmt: skip
        lines = (tmp_path / "data/first/01-images/metrics.jsonl").read_text().splitlines()
        assert [json.loads(line)["step"] for line in lines] == list(range(1, len(lines) + 1))
