"""Where Ray does not start, as on a busy machine, a person sees the wait, and a small job runs all the same."""

import threading
from pathlib import Path

import pytest
import ray

from curation.cluster.connection import ClusterError
from pipelines.api.whole_job import curate
from pipelines.job.execution import workplace
from pipelines.job.status import live
from pipelines.spec import Spec, parse_spec
from tests.model.training.training_shards import encode, moving_square


class Busy:
    """A machine on which the start of Ray times out, after the display has been told twice that it waits."""

    def __init__(self) -> None:
        self.starts = 0
        self.warnings: list[str] = []
        self._shown = threading.Semaphore(0)

    def init(self, **_: object) -> None:
        self.starts += 1
        assert all(self._shown.acquire(timeout=60) for _ in range(2))
        raise Exception("The current node timed out during startup. This could happen because ...")

    def show(self, progress: live.Progress) -> None:
        self.warnings = list(progress.warnings)
        if progress.stage == "starting Ray":
            self._shown.release()


@pytest.fixture
def busy(monkeypatch: pytest.MonkeyPatch) -> Busy:
    machine = Busy()
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "init", machine.init)
    monkeypatch.setattr(ray, "shutdown", lambda: None)
    monkeypatch.setattr(live, "EVERY_S", 0.05)
    monkeypatch.setattr(workplace, "local_suffices", lambda *_: False)
    return machine


@pytest.fixture
def spec(tmp_path: Path) -> Spec:
    (tmp_path / "a.mp4").write_bytes(encode(moving_square(1, 48), rate=24))
    data = {"input": {"uris": [str(tmp_path / "a.mp4")]}, "output": str(tmp_path / "out"), "clips": {"min": "1 s"}}
    return parse_spec(data | {"scores": {"text": "off"}, "decision": {"preset": "none"}}, "spec")


def test_a_small_job_runs_on_local_processes_after_one_attempt(busy: Busy, spec: Spec) -> None:
    assert curate(spec, show=busy.show).clips().num_rows == 1
    assert busy.starts == 1
    assert busy.warnings == [
        "Ray cannot be started: it timed out, as it does on a busy machine; the job runs on local processes instead"
    ]


def test_a_job_that_asks_for_ray_ends_with_the_next_step(busy: Busy, spec: Spec) -> None:
    with pytest.raises(ClusterError, match=r"busy machine; run the command again .* `--address auto`"):
        curate(spec, "local", busy.show)
    assert busy.starts == 3
