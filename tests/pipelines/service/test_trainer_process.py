"""The process that answers the form for a run."""

import logging
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from pipelines.service.jobs.store import JobError
from pipelines.service.training import runs

# Loading PyTorch for each case would take most of a minute.
STAND_IN = """
import json, os, sys, time
try:
    for line in sys.stdin:
        request = json.loads(line)
        time.sleep(request.get("sleep_s", 0))
        print(json.dumps({"pid": os.getpid(), "half": 1 / request.get("by", 2)}), flush=True)
finally:  # like the trainer, it closes its answers before Python prints the error
    os.close(1)
    time.sleep(0.2)
"""


@pytest.fixture(autouse=True)
def no_process_is_left() -> Iterator[None]:
    def end_all() -> None:
        while program := runs._idle_program():
            program.end()

    end_all()
    yield
    end_all()


@pytest.fixture
def stand_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "stand_in.py").write_text(STAND_IN)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(runs, "_PROGRAM", "stand_in")


def wait_for_end(pid: int) -> None:
    for _ in range(600):
        if not psutil.pid_exists(pid) or psutil.Process(pid).status() == psutil.STATUS_ZOMBIE:
            return
        time.sleep(0.05)
    pytest.fail("the process has not ended")


def test_the_trainer_answers_one_question_after_another(tmp_path: Path) -> None:
    programs = set()
    for name in ("first", "second"):
        with pytest.raises(JobError, match=name):
            runs.ask_trainer("recipe", dataset=str(tmp_path / name), export="x", hold="", size="tiny", output="o")
        programs.update(runs._idle)
    assert len(programs) == 1


@pytest.mark.usefixtures("stand_in")
def test_a_process_that_fails_hangs_or_is_killed_is_replaced(monkeypatch: pytest.MonkeyPatch, caplog) -> None:
    first = runs.ask_trainer("check")["pid"]
    with caplog.at_level(logging.ERROR), pytest.raises(JobError, match="could not check the run"):
        runs.ask_trainer("check", by=0)
    assert "Traceback" in caplog.text
    second = runs.ask_trainer("check")["pid"]
    os.kill(second, signal.SIGKILL)
    wait_for_end(second)
    assert runs.ask_trainer("check")["pid"] not in (first, second)
    monkeypatch.setattr(runs, "_PATIENCE_S", 0.2)
    with pytest.raises(JobError, match="was not checked within"):
        runs.ask_trainer("check", sleep_s=60)
    assert runs._idle == []


@pytest.mark.usefixtures("stand_in")
def test_an_idle_process_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runs, "_IDLE_S", 0.1)
    wait_for_end(runs.ask_trainer("check")["pid"])
    assert runs.ask_trainer("check")["half"] == 0.5
