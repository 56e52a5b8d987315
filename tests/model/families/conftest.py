"""Tiny models of Wan, and clips to train them on."""

from pathlib import Path

import pytest

from tests.model.families.tiny_wan import write_wan
from tests.model.training.training_shards import make_shards


@pytest.fixture(scope="session")
def wan(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_wan(tmp_path_factory.mktemp("wan"))


@pytest.fixture(scope="session")
def newer_wan(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_wan(tmp_path_factory.mktemp("newer-wan"), "2.2")


@pytest.fixture(scope="session")
def shards(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_shards(tmp_path_factory.mktemp("shards"), shards=1, clips=4, size=(32, 48))
