"""The layout `append`: new clips go into new shards, and the shards always hold exactly the kept clips."""

import json
from pathlib import Path
from typing import Any

import pytest

from pipelines.export.shards import _plans
from pipelines.export.shards.write import Exported, export
from tests.pipelines.decisions import decide
from tests.pipelines.export.test_export import content, kept, samples
from tests.synthetic import make_dataset


def keep(root: Path, dropped: str, **options: Any) -> set[str]:
    """Export all but this fraction of the clips. Returns the tars that were written."""
    before = {path: path.stat().st_ino for path in root.glob("shards/default/*.tar")}
    decide(str(root), {"motion.coarse": {"drop_lowest": dropped}}, "default")
    index = export(str(root), "default", shard_clips=5, **options)
    assert sorted(sample["__key__"] for sample in samples(root)) == kept(root)
    assert [each["url"] for each in index["shardlist"]] == [name for name in content(root) if name.endswith(".tar")]
    return {path.name for path in root.glob("shards/default/*.tar") if before.get(path) != path.stat().st_ino}


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return make_dataset(tmp_path / "data", change=lambda i, row: row.update(near_duplicate=0.5))


@pytest.mark.long
def test_new_clips_are_written_alone_and_a_dropped_clip_costs_one_shard(root: Path) -> None:
    assert len(keep(root, "25%", layout="append")) == 6
    assert keep(root, "20%") == {"000006.tar"}  # the layout is remembered
    assert keep(root, "20%") == set()
    assert keep(root, "25%") == set()
    assert len(keep(root, "27.5%")) == 1
    assert {sample["json"]["near_duplicate"] for sample in samples(root)} == {None}


def test_an_interrupted_or_damaged_export_loses_no_clip_and_doubles_none(root: Path) -> None:
    def stop(done: Exported) -> None:
        if done.clips:
            raise KeyboardInterrupt

    keep(root, "50%")
    with pytest.raises(KeyboardInterrupt):
        keep(root, "75%", show=stop)  # the first shard now has clips that the second has too
    with pytest.raises(KeyboardInterrupt):
        keep(root, "25%", layout="append", show=stop)
    (root / "shards/default/000002.index.parquet").write_bytes(b"damaged")
    keep(root, "10%")
    assert json.loads((root / "shards/default/index.json").read_text())["order"] == "append"


@pytest.mark.long
def test_sorted_undoes_append(root: Path) -> None:
    keep(root, "10%")
    fresh = content(root)
    keep(root, "50%", layout="append")
    keep(root, "10%")
    keep(root, "10%", layout="sorted")
    assert content(root) == fresh
    with pytest.raises(ValueError, match="one of auto, sorted, append"):
        export(str(root), "default", layout="random")


@pytest.mark.long
def test_sorting_a_few_rows_at_a_time_gives_the_same_shards(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def grown() -> dict[str, bytes]:
        keep(root, "50%", layout="sorted")
        keep(root, "10%", layout="append")
        return content(root)

    at_once = grown()
    monkeypatch.setattr(_plans, "_SORTED_AT_ONCE", 7)
    assert grown() == at_once
