"""A power cut loses nothing that was committed, and the same command finishes the rest."""

import errno
import os
import stat

import pyarrow as pa
import pytest

import clipmill
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset
from pipelines.changes.join import join
from pipelines.changes.removal.remove import remove_videos
from pipelines.job.verify import verify
from tests.pipelines.job.kill_points import files
from tests.pipelines.job.power_cuts import power_cuts, restore
from tests.pipelines.store.test_large_tables import add, rows

CHANGES = {
    "add": lambda root: add(root, range(3)),
    "remove": lambda root: remove_videos(root, ["1.mp4"], False, lambda _: True, lambda _: None),
    "join": lambda root: join(Dataset(root), pa.table({"clip_id": ["0-0"], "rating": [5]})),
}


@pytest.mark.long
@pytest.mark.parametrize("change", ["add", "join", "remove"])
def test_a_change_resumes_after_a_power_cut_at_any_point(tmp_path, change):
    root = add(tmp_path / "data", range(2)).storage.local()
    with power_cuts(root) as disk:
        CHANGES[change](root)
    assert files(restore(disk.last, tmp_path / "finished")) == files(root)
    assert len(disk.states) > 2
    for number, state in enumerate(disk.states):
        left = restore(state, tmp_path / str(number))
        assert verify(Dataset(left)).problems == []
        assert b"<mp4 0-0>" in rows(left)[1]
        CHANGES[change](left)
        assert rows(left) == rows(root)


def test_an_edit_is_on_the_disk_when_it_returns(tmp_path):
    root = add(tmp_path / "data", range(2)).storage.local()
    before = files(root)
    with power_cuts(root) as disk:
        clipmill.open(root).tag("seen")
    written = {name: digest for name, digest in files(root).items() if name.startswith("edits/")}
    assert written.keys() - before.keys()
    assert written.items() <= files(restore(disk.last, tmp_path / "left")).items()


def test_a_failed_sync_keeps_the_old_file_and_names_it(tmp_path, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.EIO, "Input/output error")

    Storage(tmp_path).write("job.yaml", b"old")
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match=r"job\.yaml"):
        Storage(tmp_path).write("job.yaml", b"new")
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"old"]


def test_a_mount_that_cannot_sync_folders_is_still_written_to(tmp_path, monkeypatch):
    def only_files(descriptor):
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(os, "fsync", only_files)
    Storage(tmp_path).write("edits/one", b"new")
    assert (tmp_path / "edits/one").read_bytes() == b"new"


def test_many_deletions_share_one_sync(tmp_path, monkeypatch):
    names, synced = [f"clips/{number}" for number in range(20)], []
    for name in names:
        Storage(tmp_path).write(name, b"")
    monkeypatch.setattr(os, "fsync", synced.append)
    Storage(tmp_path).remove_all(names)
    assert (len(synced), files(tmp_path)) == (1, {})


def test_a_write_survives_a_job_that_deletes_leftovers_during_its_sync(tmp_path, monkeypatch):
    def sweep_once(descriptor):
        monkeypatch.undo()
        Storage(tmp_path).remove_leftovers("")

    monkeypatch.setattr(os, "fsync", sweep_once)
    Storage(tmp_path).write("service.json", b"new")
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"new"]
