"""Shards of a large dataset: planned group by group, with the samples and the card that a small one gets."""

import re
import shutil
import tarfile
from pathlib import Path
from typing import Any

import pytest

import clipmill
from curation.dataset import shard_summary
from model.data.table import SampleTable
from pipelines.catalog.dataset import DatasetError
from pipelines.export.shards import _kept_files, _plans
from pipelines.export.shards.write import Exported, export
from tests.pipelines.decisions import decide
from tests.pipelines.export.test_export import samples
from tests.pipelines.full_disk import full_disk
from tests.pipelines.many_files import in_files
from tests.synthetic import exchange_scores, make_dataset

RULES = {"motion.coarse": {"min": 0.1}}


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Ten files, which give three groups."""
    monkeypatch.setattr(_plans, "GROUP_CLIPS", 10)
    monkeypatch.setattr(shard_summary, "FROM_SHARDS", 4)
    return in_files(make_dataset(tmp_path / "large", sources=7, change=as_encoded), 4)


def as_encoded(_: int, row: dict[str, Any]) -> None:
    """As the tiny clips are, so that they can be cropped."""
    row |= {"frames": 6, "rate_fps": 12.0, "duration_s": 0.5}


def members(folder: Path) -> dict[str, bytes]:
    """By split and name, the members of all shards; none is there twice."""
    found = []
    for path in folder.rglob("*.tar"):
        with tarfile.open(path) as tar:
            found += [(f"{path.parent.name}/{each.name}", tar.extractfile(each).read()) for each in tar]
    assert len(dict(found)) == len(found)
    return dict(found)


def card(root: Path) -> str:
    return re.sub(r"content \w+|Version: `\w+|sha256 \w+", "", (root / "shards/default/README.md").read_text())


def exported(root: Path, **options: Any) -> set[str]:
    """Returns the tars that were written. The shards then hold exactly the kept clips."""
    before = {path: path.stat().st_mtime_ns for path in root.glob("shards/default/*.tar")}
    index = export(str(root), "default", shard_clips=5, **options)
    kept = sorted(clipmill.open(root, "default").to_arrow(["clip_id"])["clip_id"].to_pylist())
    assert sorted(each["__key__"] for each in samples(root)) == kept
    assert index["clips"] == len(kept)
    assert not list(root.glob("shards/default/.tmp*"))
    return {path.name for path in root.glob("shards/default/*.tar") if before.get(path) != path.stat().st_mtime_ns}


@pytest.mark.long
@pytest.mark.parametrize("more", [{}, {"validation_split": {"fraction": "40%"}}])
def test_samples_and_card_are_those_of_the_same_clips_in_one_file(root: Path, more: dict[str, Any]) -> None:
    small = in_files(Path(shutil.copytree(root, root.with_name("small"))), 1000)
    first, second = (each.clip_id for each in clipmill.open(small).filter(RULES)[:2])
    results = []
    for dataset in (small, root):
        clips = clipmill.open(dataset)
        clips.set_captions({first: "an edited caption"})
        clips.crop_clip(second, (0, 0, 0.5, 1))
        decide(str(dataset), RULES | more, "default")
        index = export(str(dataset), "default", shard_clips=5)
        warnings = [line.replace(str(dataset), "") for line in index["warnings"]]
        results.append((members(dataset / "shards/default"), card(dataset), index["seconds"], warnings))
    assert results[0] == results[1]
    assert b"an edited caption" in results[1][0].values()


@pytest.mark.long
def test_appending_passes_over_the_groups_that_are_unchanged(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    later = (root / "clips/part-00009.parquet").rename(root / "later")
    decide(str(root), RULES, "default")
    old = exported(root, layout="append")
    later.rename(root / "clips/part-00009.parquet")
    decide(str(root), RULES, "default")
    read: list[str] = []
    original = _plans.KeptPart.read
    monkeypatch.setattr(_plans.KeptPart, "read", lambda file, split: read.append(file.name) or original(file, split))
    assert exported(root) == {f"{len(old):06d}.tar"}
    assert set(read) == {"part-00009.parquet"}
    (root / "shards/default/000001.tar").unlink()
    assert exported(root) == {"000001.tar"}
    clipmill.open(root, "default")[:1].drop()
    assert len(exported(root)) == 1


@pytest.mark.long
def test_clips_stay_in_their_shards_when_the_files_are_cut_elsewhere(root: Path) -> None:
    """As by a merge, or when a small dataset has grown."""
    decide(str(in_files(root, 1000)), RULES, "default")
    exported(root, layout="append")
    for rows in (4, 3, 1000):
        decide(str(in_files(root, rows)), RULES, "default")
        assert exported(root) == set()


@pytest.mark.long
def test_an_interrupted_export_is_resumed(root: Path) -> None:
    def stop(done: Exported) -> None:
        if done.clips > 5:
            raise KeyboardInterrupt

    decide(str(root), RULES, "default")
    with pytest.raises(KeyboardInterrupt):
        export(str(root), "default", shard_clips=5, layout="append", show=stop)
    assert "000000.tar" not in exported(root)


@pytest.mark.long
def test_clips_that_cannot_be_read_are_left_out_of_the_card_and_tried_again(root: Path) -> None:
    decide(str(root), RULES, "default")
    tar = root / "media/part-00000.tar"
    whole = tar.read_bytes()
    tar.write_bytes(whole[: len(whole) // 2])
    index = export(str(root), "default", shard_clips=5, layout="append")
    assert index["errors"]
    assert f"| train | {index['clips']} |" in card(root)
    tar.write_bytes(whole)
    exported(root)


@pytest.mark.long
def test_a_clip_that_is_corrected_in_an_outdated_decision_is_exported(root: Path) -> None:
    decide(str(root), {"motion.coarse": {"drop_lowest": "25%"}}, "default")
    before = {clip.clip_id for clip in clipmill.open(root, "default")}
    exchange_scores(root)
    best = next(clip for clip in clipmill.open(root).sort("motion.coarse", descending=True) if clip.clip_id in before)
    clipmill.open(root).crop_clip(best.clip_id, (0, 0, 0.5, 1))
    exported(root)
    assert {each["__key__"] for each in samples(root)} == before


@pytest.mark.long
def test_a_decision_is_exported_after_its_clips_have_moved_to_other_files(root: Path) -> None:
    decide(str(root), RULES, "default")
    exported(in_files(root, 3))


@pytest.mark.long
def test_a_decision_whose_clips_are_gone_is_refused(root: Path) -> None:
    decide(str(root), RULES, "default")
    (root / "clips/part-00003.parquet").unlink()
    with pytest.raises(DatasetError, match="no longer has: decide again"):
        export(str(root), "default")


@pytest.mark.long
def test_the_trainer_gets_the_same_from_the_summary_also_after_a_removal(root: Path) -> None:
    def check() -> None:
        summary = root / "shards/default/summary.parquet"
        with_summary = SampleTable.open([str(summary.parent)])
        assert "by shard" in with_summary.fingerprint()
        found = with_summary.fingerprint(), with_summary.motion_quantiles(), with_summary.table
        summary.rename(root / "aside")
        without = SampleTable.open([str(summary.parent)])
        assert (without.fingerprint(found[0]), without.motion_quantiles(), without.table) == found
        (root / "aside").rename(summary)

    decide(str(root), RULES, "default")
    exported(root)
    check()
    clipmill.remove(root, clipmill.open(root, "default")[0].source_id)
    check()


def test_a_part_with_many_kept_rows_maps_them_from_a_file(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    in_files(root, 10)
    decide(str(root), RULES, "default")
    export(str(root), "default")
    expected = members(root / "shards/default")
    shutil.rmtree(root / "shards")
    monkeypatch.setattr(_kept_files, "_ROWS_IN_MEMORY", 0)
    with full_disk(), pytest.raises(OSError, match=r"name another folder in TMPDIR: .*/clipmill-"):
        export(str(root), "default")
    export(str(root), "default")
    assert members(root / "shards/default") == expected
