"""A release's shards keep their keys and bytes until they are renewed, and their readers work before and after."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import clipmill
from tests.pipelines.export.test_load_dataset import loaded
from tests.pipelines.export.test_publishing import files_with, in_pyav, samples_of
from tests.stored.answers import run
from tests.stored.make_datasets import EXPORTS
from tests.stored.stored import ARCHIVES, HERE, PLACE, unpacked

OF_0_7 = HERE / "8d2c42f.tar.xz"


@pytest.fixture
def plain() -> Iterator[Path]:
    with unpacked(HERE / "exports/3bdbaa6.tar.xz") as place:
        yield place / "plain"


def tars(dataset: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in dataset.glob("shards/**/*.tar")}


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: archive.name[:7])
def test_exporting_again_changes_no_byte_of_a_shard(archive: Path) -> None:
    with unpacked(archive) as place:
        before = tars(place / "dataset")
        has_earlier_keys = archive.name != "8a85009.tar.xz"
        assert ("--renew" in run("export", place / "dataset")) == has_earlier_keys
        assert tars(place / "dataset") == before


def test_an_unfinished_run_that_holds_no_version_resumes_after_an_export() -> None:
    with unpacked(OF_0_7) as place:
        run("export", place / "dataset")
        run("train", place / "run.yaml")
        assert json.loads((place / "run/01-squares/metrics.jsonl").read_text().splitlines()[-1])["step"] == 8


def test_a_shard_that_loses_a_clip_keeps_its_keys(plain: Path, tmp_path: Path) -> None:
    before = samples_of(plain / "shards/default")
    run("edit", "drop", plain, "--source", "upright.mp4")
    run("export", plain)
    del before["upright"]
    now = samples_of(plain / "shards/default")
    assert now.keys() == before.keys()
    for name, (row, _) in now.items():  # clips that must be turned are now encoded
        assert row | {"copied_s": 0} == before[name][0] | {"copied_s": 0}
    rows = [each["json"] for each in loaded(plain / "shards/default", tmp_path).values()]
    assert {(row["owner"], row["mode"]) for row in rows} == {("a name", "smart")}


def test_renewed_exports_can_be_published(plain: Path, tmp_path: Path) -> None:
    shards, folder = plain / "shards/default", "train-set"
    assert files_with(str(PLACE).encode(), shards)
    assert "--renew" not in run("export", plain, "--renew")
    run(*EXPORTS[folder], "--renew")
    (PLACE / folder / "dataset.toml").unlink()  # it tells the trainer where the folder is
    for text in (str(PLACE), "a name"):
        assert not files_with(text.encode(), shards, PLACE / folder)
    row, mp4 = samples_of(shards)["rotated"]
    assert len(row) <= 70
    assert (row["source_uri"], row["license"]) == ("rotated.mp4", "CC0")
    assert in_pyav(mp4)[0].shape == (row["frames"], row["height"], row["width"], 3)
    assert loaded(shards, tmp_path)[row["clip_id"]]["json"]["caption"] == "a texture, rotated"
    for path in (PLACE / folder).rglob("*.mp4"):
        in_pyav(path.read_bytes())


def test_a_new_export_of_a_moved_dataset_has_relative_paths(plain: Path, tmp_path: Path) -> None:
    moved = Path(shutil.move(plain, tmp_path))
    clipmill.open(moved, "default").save("new").write_shards()
    run("report", moved)
    assert not files_with(str(PLACE).encode(), moved / "shards/new", moved / "report.html")
