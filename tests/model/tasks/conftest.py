"""A tiny model for every task."""

from dataclasses import replace
from pathlib import Path

import pytest

from model.tasks import VideoModel
from model.tasks.random_model import tiny_random_model
from tests.model.tasks.any_task import FRAMES


@pytest.fixture(scope="module")
def directories(tmp_path_factory) -> dict[str, Path]:
    made = {}
    for task, frames in FRAMES.items():
        model = tiny_random_model(task, frames=frames)
        model.description = replace(model.description, width=48, height=32)
        made[task] = tmp_path_factory.mktemp("models") / task
        model.save(made[task])
    return made


@pytest.fixture(scope="module")
def models(directories) -> dict[str, VideoModel]:
    return {task: VideoModel.load(directory) for task, directory in directories.items()}
