"""A run with nothing to save ends when it is asked to, whatever it is busy with."""

import signal
import time
from pathlib import Path

import pytest

from model.training.launch.history import History
from tests.model.training import training_runs
from tests.model.training.training_runs import finish, signal_when, start, write_config


def train_with_an_endless_estimate(config, environment, log):
    from model.training import run

    def estimate(*_):
        Path(f"{log}.busy").touch()
        time.sleep(3600)

    run.checked_layout = estimate
    training_runs.train(config, environment, log)


@pytest.mark.long
@pytest.mark.xdist_group("ranks")
def test_ranks_that_are_stuck_before_their_first_step_stop_without_a_fault(tmp_path, shards, monkeypatch):
    monkeypatch.setattr(training_runs, "train", train_with_an_endless_estimate)
    processes = start(write_config(tmp_path / "run.yaml", tmp_path / "run", shards), 2, tmp_path / "log")
    try:
        signal_when(processes, lambda: len(list(tmp_path.glob("*.busy"))) == 2, signal.SIGTERM, timeout_s=300)
        assert finish(processes, timeout_s=120) == [143, 143]
    finally:
        finish(processes, timeout_s=0)
    assert "with nothing to save" in (tmp_path / "log.0.log").read_text()
    history = History(str(tmp_path / "run"))
    assert history.close_last() is None
    assert [(each.outcome, each.cause) for each in history.records] == [("stopped", "SIGTERM")]
