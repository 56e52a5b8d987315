"""Tiny models of Wan, and clips to train them on."""

from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from tests.model.families.tiny_wan import write_wan
from tests.model.training.training_shards import make_shards


@pytest.fixture(scope="session")
def wan_of(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """Gives the folder of one of `tiny_wan.VERSIONS`."""
    return cache(lambda version: write_wan(tmp_path_factory.mktemp("wan"), version))


@pytest.fixture(scope="session")
def wan(wan_of: Callable[[str], Path]) -> Path:
    return wan_of("2.1")


@pytest.fixture(scope="session")
def newer_wan(wan_of: Callable[[str], Path]) -> Path:
    return wan_of("2.2")


@pytest.fixture(scope="session")
def shards(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_shards(tmp_path_factory.mktemp("shards"), shards=1, clips=4, size=(32, 48))
