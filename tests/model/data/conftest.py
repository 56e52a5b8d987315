"""The shards that these tests read."""

from pathlib import Path

import pytest

from model.data.shards import reindex
from tests.model.training.training_shards import clip, make_shards, write_shard


@pytest.fixture(scope="session")
def shards(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_shards(tmp_path_factory.mktemp("data"), shards=3, clips=3, size=(32, 48))


@pytest.fixture
def one(tmp_path: Path) -> Path:
    """A shard with a full index beside it."""
    path = write_shard(tmp_path / "000000.tar", [clip(i, size=(32, 48)) for i in range(3)])
    assert reindex(str(path)) == 3
    return path
