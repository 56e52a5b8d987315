"""A read that fails is tried again, and is never taken for a damaged shard, a missing one or a bad clip."""

import errno
import os
import shutil

import numpy as np
import pytest
from fsspec.implementations.local import LocalFileSystem

from model.data._splits import held_out_folders
from model.data.faults import is_passing
from model.data.input_storage import InputStorage
from model.data.shards import ShardError, find_shards, member_of, open_shard, reindex
from model.data.table import SampleTable, write_summaries
from model.training.run_file.data_sources import sources_of
from model.training.stage_data.run_data import RunData
from tests.model.data.small_dataset import small_dataset
from tests.model.training.training_configs import small_run
from tests.pipelines.export.test_versions import exported
from tests.synthetic import make_dataset

pytestmark = pytest.mark.quick


class Mount:
    """Fails the requests for files below a folder, from the one with number `fails_at` on, `failures` times."""

    def __init__(self, folder, monkeypatch):
        self.folder, self.requests, self.fails_at, self.failures = str(folder), 0, 0, 0
        monkeypatch.setattr("model.data.faults.pauses", lambda: iter([0.0]))
        for name in ("stat", "listdir", "scandir", "pread"):
            monkeypatch.setattr(os, name, self._failing(getattr(os, name)))
        monkeypatch.setattr(LocalFileSystem, "cat_file", self._failing(LocalFileSystem.cat_file))

    def _failing(self, original):
        def request(*arguments, **options):
            paths = [os.readlink(f"/proc/self/fd/{arguments[0]}")] if original.__name__ == "pread" else arguments
            if any(str(path).startswith(self.folder) for path in paths):
                self.requests += 1
                if self.fails_at <= self.requests < self.fails_at + self.failures:
                    raise OSError(errno.EIO, "Input/output error")
            return original(*arguments, **options)

        return request

    def survives_each_failure(self, read):
        """Whichever request fails, once or for good: the result is the same, or the error is a passing one."""
        expected = read()
        self.requests = 0
        read()
        count = self.requests
        assert count
        for self.fails_at in range(1, count + 1):
            self.requests, self.failures = 0, 1
            assert read() == expected, f"request {self.fails_at}"
            self.requests, self.failures = 0, 10**9
            try:
                assert read() == expected, f"request {self.fails_at}"
            except OSError as error:
                assert is_passing(error)  # noqa: PT017  # the last requests may not be needed
        self.failures = 0


@pytest.mark.parametrize("kind", ["tars", "indexes", "summary"])
def test_no_failed_request_changes_a_sample(shards, tmp_path, monkeypatch, kind):
    folder = tmp_path / "set"
    for split in ("train", "validation"):
        (folder / split).mkdir(parents=True)
        shutil.copy(shards / "000000.tar", folder / split)
    if kind != "tars":
        reindex(f"{folder}/train/000000.tar")
    if kind == "summary":
        list(write_summaries(find_shards([str(folder)])))

    def read():
        sample = small_dataset(folder, replace_bad=True)[0, 0]
        table = SampleTable.open([str(folder)])
        return sample.key, sample.replaced, np.sum(sample.frames), table.fingerprint(), held_out_folders([str(folder)])

    Mount(folder, monkeypatch).survives_each_failure(read)


def test_no_failed_request_changes_a_held_version(tmp_path, monkeypatch):
    root = make_dataset(tmp_path / "data", sources=2)
    exported(root)
    config = small_run(tmp_path / "run", f"{root}/shards/default", "preset: video-320")
    RunData(config.output).hold(config)
    assert sources_of(config)

    def read():
        patterns = RunData(config.output).pinned(config).data.shards
        shard = open_shard(find_shards(patterns)[0])
        assert "/versions/" in shard.url
        return shard.url, member_of(shard.url, shard.table.to_pylist()[0], "media")

    Mount(tmp_path, monkeypatch).survives_each_failure(read)


def test_one_short_answer_is_no_truncated_shard(one, monkeypatch):
    row, answers, pread = open_shard(str(one)).table.to_pylist()[0], [b"short"], os.pread
    monkeypatch.setattr(os, "pread", lambda *arguments: answers.pop() if answers else pread(*arguments))
    assert len(member_of(str(one), row, "media")) == row["media_size"]
    assert not answers


@pytest.mark.xdist_group("seaweedfs")
@pytest.mark.long
def test_a_shorter_shard_on_a_store_is_damaged_and_not_waited_for(any_bucket, one):
    storage, url = InputStorage(any_bucket), f"{any_bucket}/0.tar"
    storage.write("0.tar", one.read_bytes())
    row = open_shard(url).table.to_pylist()[-1]
    assert member_of(url, row, "media")
    storage.write("0.tar", one.read_bytes()[:1024])
    with pytest.raises(ShardError, match="truncated"):
        member_of(url, row, "media")
    storage.create_from("copy.tar", one)
    assert storage.read("copy.tar") == one.read_bytes()
