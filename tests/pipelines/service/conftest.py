"""What the tests of the API share."""

import json
import threading
from pathlib import Path

import pytest

from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.stepped_service import Service

_ONE_QUESTION = threading.Lock()  # as in the trainer's own process, whose environment each question sets


@pytest.fixture
def service(tmp_path: Path) -> Service:
    return Service(tmp_path, FakeRay())


@pytest.fixture
def trainer_in_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """The trainer answers without a process of its own, which would load PyTorch for every question."""
    from model.commands.for_service import answer

    def ask(asked: dict) -> dict:
        with _ONE_QUESTION:
            return answer(json.loads(json.dumps(asked)))

    monkeypatch.setattr("pipelines.service.training.runs._run_program", ask)
