"""What the tests of the API share."""

import json
from pathlib import Path

import pytest

from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.stepped_service import Service


@pytest.fixture
def service(tmp_path: Path) -> Service:
    return Service(tmp_path, FakeRay())


@pytest.fixture
def trainer_in_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """The trainer answers without a process of its own, which would load PyTorch for every question."""
    from model.commands.for_service import answer

    monkeypatch.setattr(
        "pipelines.service.training.runs._run_program", lambda asked: answer(json.loads(json.dumps(asked)))
    )
