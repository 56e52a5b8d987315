"""The clips of small sources share files, whatever came first and whatever the disk says."""

import hashlib
import shutil
from collections import namedtuple
from collections.abc import Iterable
from pathlib import Path

import pytest

from curation.dataset.segment import Segment, write_segment
from curation.scoring.finished_clip import FinishedClip
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.commit import finish_compaction
from pipelines.store import small_sources
from pipelines.store.commit import Committer, compact
from tests.pipelines.job.kill_points import before_each_change, files

LARGE = 7  # the source whose clips are too many bytes


@pytest.fixture(autouse=True)
def _little(monkeypatch: pytest.MonkeyPatch) -> None:
    """Sources of 1 kB are small, and some five of them fill a file."""
    monkeypatch.setattr(small_sources, "SMALL", 2000)
    monkeypatch.setattr(small_sources, "PACK_BYTES", 4000)


def source_id(number: int) -> str:
    return hashlib.md5(str(number).encode()).hexdigest()


def add(root: Path | str, numbers: Iterable[int]) -> Dataset:
    """A job on sources of two clips each: those that are not there yet, and the compaction."""
    dataset = Dataset(root)
    finish_compaction(dataset)
    committer = Committer(dataset)
    known = set(dataset.sources()["source_uri"].to_pylist())
    for number in numbers:
        source, uri = source_id(number), f"/films/{number}"
        if uri in known:
            continue
        clips = [
            FinishedClip(
                {"clip_id": f"{source}-{k}", "source_id": source, "source_uri": uri, "start_pts": k},
                film(number, k),
                b"" if k else b"jpeg",
            )
            for k in range(2)
        ]
        write_segment(dataset.storage, Segment(source, 0, clips))
        committer.receipt(uri, 0)
        committer.report(uri, {"source_id": source, "source_uri": uri, "status": "ok", "clips": 2}, 1)
    committer.flush()
    compact(dataset)
    return dataset


def film(number: int, k: int) -> bytes:
    return f"{number} {k} ".encode() * (1000 if number == LARGE else 100)


def check(dataset: Dataset, numbers: Iterable[int]) -> None:
    """Every clip and thumbnail is where its row says, and nothing else is there."""
    rows = {row["clip_id"]: row for row in dataset.clips().to_pylist()}
    assert rows.keys() == {f"{source_id(number)}-{k}" for number in numbers for k in range(2)}
    for number in numbers:
        first, second = (rows[f"{source_id(number)}-{k}"] for k in range(2))
        assert [dataset.clip_bytes(first), dataset.clip_bytes(second)] == [film(number, 0), film(number, 1)]
        where = (f"media/{first['media_file']}", first["thumbnail_offset"], first["thumbnail_size"])
        assert dataset.storage.read_range(*where) == b"jpeg"
        assert second["thumbnail_offset"] is None
    assert {row["media_file"] for row in rows.values()} == set(dataset.storage.list("media"))


@pytest.mark.long
def test_many_small_sources_are_few_files_and_a_new_one_changes_few_of_them(tmp_path: Path) -> None:
    dataset = add(tmp_path / "data", range(60))
    check(dataset, range(60))
    names = set(dataset.storage.list("media"))
    assert f"part-{source_id(LARGE)}-0000.tar" in names
    assert 6 < len(names) < 24
    for number in range(60, 63):
        before = set(dataset.storage.list("media"))
        add(dataset.storage.root, [number])
        assert len(before - set(dataset.storage.list("media"))) <= 2
    check(dataset, range(63))
    add(tmp_path / "at once", reversed(range(63)))
    assert files(tmp_path / "data") == files(tmp_path / "at once")


@pytest.mark.long
def test_no_kill_loses_a_clip(tmp_path: Path) -> None:
    """Killed at every change to the dataset, before it or after it, and run again."""
    out, moments = tmp_path / "out", tmp_path / "moments"
    add(out, range(10))

    def keep() -> None:
        shutil.copytree(out, moments / str(len(list(moments.glob("*")))))

    with before_each_change(keep):
        add(out, range(12))
    keep()
    undisturbed, left = files(out), list(moments.iterdir())
    assert len(left) > 15
    for moment in left:
        clips = Dataset(moment).clips().to_pylist()
        assert len(clips) in (20, 24)
        for row in clips:
            number = int(row["source_uri"].rpartition("/")[2])
            assert Dataset(moment).clip_bytes(row) == film(number, row["start_pts"])
        add(moment, range(12))
        assert files(moment) == undisturbed


@pytest.mark.long
def test_what_an_earlier_release_stored_is_moved_only_for_a_new_neighbour(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(small_sources, "SMALL", 0)
        dataset = add(tmp_path, range(40))
    before = files(tmp_path)
    assert len(before) == 43  # a tar for each video, the two tables, and clip-digests.txt
    compact(dataset)
    assert files(tmp_path) == before
    add(tmp_path, [40])
    check(dataset, range(41))
    assert len(before.keys() - files(tmp_path).keys()) in range(1, 25)


def test_clips_without_their_bytes_do_not_stop_the_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(small_sources, "PACK_BYTES", 10_000)
    dataset = add(tmp_path, range(5))
    (pack,) = (name for name in dataset.storage.list("media") if name.startswith("pack-"))
    path = dataset.storage.local(f"media/{pack}")
    path.write_bytes(path.read_bytes()[:4000])
    whole = dataset.clips()["media_offset"].to_pylist()
    add(tmp_path, [5])
    moved = [row for row in dataset.clips().to_pylist() if row["media_file"] != pack]
    assert 2 < len(moved) < 12 - 2
    for row in moved:
        number = next(each for each in range(6) if row["source_id"] == source_id(each))
        assert dataset.clip_bytes(row) == film(number, row["start_pts"])
    path.unlink()
    add(tmp_path, [6])
    assert len(dataset.clips()) == len(whole) + 4


def test_a_disk_without_room_for_both_keeps_the_files_as_they_are(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = namedtuple("disk", "total used free")(1 << 40, 1 << 40, 1 << 30)
    with monkeypatch.context() as patch:
        patch.setattr("shutil.disk_usage", lambda path: disk)
        dataset = add(tmp_path, range(5))
    assert len(dataset.storage.list("media")) == 5
    check(dataset, range(5))


@pytest.mark.long
def test_a_small_source_costs_an_object_store_one_request(s3: object, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []
    read = Storage.read
    monkeypatch.setattr(Storage, "read", lambda self, name: asked.append(name) or read(self, name))
    dataset = add("s3://films/small", range(6))
    assert len([name for name in asked if name.startswith("media/")]) == 6
    check(dataset, range(6))


@pytest.mark.long
def test_with_the_layout_append_new_sources_leave_the_packed_files_alone(tmp_path: Path) -> None:
    Storage(tmp_path).write("job.yaml", b"{decision: {name: default}, shards: {layout: append}}")
    before = set(add(tmp_path, range(40)).storage.list("media"))
    dataset = add(tmp_path, range(50))
    after = set(dataset.storage.list("media"))
    assert before < after
    assert all(name.startswith("pack-") for name in after - before)
    for row in dataset.clips().to_pylist():
        assert dataset.clip_bytes(row) == film(int(row["source_uri"].rpartition("/")[2]), row["start_pts"])
