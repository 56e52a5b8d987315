"""With a summary the trainer reads few indexes, and trains exactly as it does without one."""

import hashlib
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from curation.dataset import shard_summary
from model.commands.train import train
from model.conditioning.motion import MotionBuckets
from model.data import table as tables
from model.data.shards import SCHEMA, Shard, ShardError, open_shard, write_index
from model.families.svd.encode import motion_map
from model.training.run_file.config import DataConfig, StageConfig
from model.training.stage_data.samples import StageData, stage_data
from tests.model.conditioning.fitted_motion import fitted_map

SHARDS = 40
STAGE = StageConfig(
    name="a", task="text_to_video", frames=14, height=64, width=96, global_batch=8, aspect_buckets=True,
    image_share=0.2, caption_weights={"spatial": 1.0},
)  # fmt: skip
RECORDED = ("4399683e1615ef15", "603 samples in 40 shards, 0be990ec375656cf")
"""`described` of `many_shards`, from before there were summaries."""


def many_shards(folder: Path, seed: int = 0) -> Path:
    """Indexes of all kinds of samples. The tars are empty: no sample is read."""
    random = np.random.RandomState(seed)  # whose stream never changes
    choices = {
        "media": ["mp4"] * 9 + ["jpg"], "frames": [None, 9, 14, 40, 200], "rate_fps": [12.0, 29.97, 60.0],
        "width": [None, 360, 640, 1920], "height": [360, 1080], "camera": [None, "static", "zooming"],
        "captions": [[], ["spatial"], ["spatial", "long"], ["text"]],
    }  # fmt: skip
    for number in range(SHARDS):
        rows = [
            {name: values[random.randint(len(values))] for name, values in choices.items()}
            | {"key": f"{number}-{place}", "media_size": int(random.randint(10**6))}
            | {"motion": random.gamma(1) if random.rand() < 0.9 else None}
            for place in range(random.randint(1, 30))
        ]
        (tar := folder / f"{number:06d}.tar").write_bytes(b"")
        write_index(Shard(str(tar), 0, pa.Table.from_pylist(rows, SCHEMA)))
    return folder


def opened(*shards: Path) -> StageData:
    return stage_data(DataConfig(shards=tuple(map(str, shards)), window_shards=3), STAGE, seed=1, size_multiple=8)


def described(data: StageData) -> str:
    """A hash of all that training takes from the indexes, over several epochs."""
    batches = [(batch.bucket, batch.samples.tolist()) for batch in map(data.dataset.plan.__getitem__, range(200))]
    counts = data.summary.replace("left out: ", "")  # as the recorded release words them
    counts = counts.replace("have only one frame", "are single images")
    found = batches, counts, data.advice, motion_map(data, None)
    return hashlib.sha256(repr(found).encode()).hexdigest()[:16]


def summarize(folder: Path) -> None:
    result = CliRunner().invoke(train, ["index", "--summary", str(folder)])
    assert f"summary.parquet: {SHARDS} shards" in result.output


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(tables, "BLOCK_SHARDS", 16)
    return many_shards(tmp_path)


@pytest.mark.long
def test_order_and_fingerprint_are_those_of_earlier_checkpoints(folder: Path) -> None:
    before = opened(folder)
    assert (described(before), before.fingerprint) == RECORDED
    summarize(folder)
    after = opened(folder)
    assert (described(after), after.shards.fingerprint(before.fingerprint)) == RECORDED
    assert before.shards.fingerprint(after.fingerprint) == after.fingerprint != before.fingerprint


def test_the_first_batch_opens_one_window_of_indexes(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    summarize(folder)
    read: list[str] = []
    monkeypatch.setattr(tables, "open_shard", lambda url: read.append(url) or open_shard(url))
    data = opened(folder)
    motion_map(data, None)
    assert not read
    data.table.row(data.dataset.plan.orders[0][0])
    assert len(read) == 3


def test_a_summary_may_have_more_or_fewer_shards_than_are_used(folder: Path) -> None:
    other = folder / "other"
    other.mkdir()
    shards = folder / "00000[3-9].tar", folder / "00003*.tar", many_shards(other, seed=1)
    expected = described(opened(*shards))
    summarize(folder)
    assert described(opened(*shards)) == expected


def test_a_shard_that_changed_since_the_summary_is_named(folder: Path) -> None:
    summarize(folder)
    before, shard = opened(folder), open_shard(str(folder / "000005.tar"))
    write_index(replace(shard, table=shard.table.slice(1)))
    with pytest.raises(ShardError, match=r"000005\.tar: changed since summary.parquet.*train index --summary"):
        described(opened(folder))
    summarize(folder)
    assert opened(folder).shards.fingerprint(before.fingerprint) != before.fingerprint
    (folder / "000007.tar").write_bytes(b"more")
    with pytest.raises(ShardError, match=r"000007\.tar: 4 bytes, but 0 when it was indexed"):
        opened(folder)


def test_a_damaged_summary_is_named(folder: Path) -> None:
    (folder / "summary.parquet").write_bytes(b"nonsense")
    with pytest.raises(ShardError, match=r"summary\.parquet: not a readable summary.*delete it"):
        opened(folder)


@settings(max_examples=20, deadline=None)
@given(st.lists(st.floats(width=32), min_size=2).filter(lambda all_: len({v for v in all_ if np.isfinite(v)}) > 1))
def test_quantiles_of_pieces_give_the_motion_map_of_all_scores(scores: list[float]) -> None:
    pieces = np.array_split(np.array(scores, np.float32), 3)
    assert MotionBuckets.of_quantiles(*shard_summary.quantiles(lambda: pieces)) == fitted_map(scores)
