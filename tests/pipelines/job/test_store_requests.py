"""An object store gets few requests, and what a process remembers of it never hides a change."""

import os
import threading
from collections import Counter
from pathlib import Path
from unittest.mock import Mock

import pyarrow as pa
import pytest
from s3fs import S3FileSystem

from curation.dataset.media import Media
from curation.dataset.schema import CLIPS
from curation.dataset.segment import parquet_bytes
from curation.environment import SEGMENT_COPIES
from curation.errors import CannotDecode
from curation.fetch.pace import Pace
from curation.storage import fence, segment_copies, store_cache
from curation.storage.storage import Storage
from curation.storage.store_cache import as_listed
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.locks import tables_locked
from pipelines.catalog.transaction import transaction
from pipelines.export.shards.write import export
from pipelines.service.jobs.logs import LOG, log_so_far
from pipelines.store.commit import Committer, compact
from tests.object_store import counting
from tests.pipelines.hosts import wait_until
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_short_films
from tests.workers.test_messages import segment
from workers.process import StageChain
from workers.source_files import SourceFiles
from workers.wire import message, pack


@pytest.fixture
def requests(s3_bucket, seaweedfs, monkeypatch):
    with counting(seaweedfs) as (endpoint, made):
        monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)
        S3FileSystem.clear_instance_cache()
        yield made


@pytest.fixture
def storage(s3_bucket, requests):
    return Storage(f"{s3_bucket}/out")


def by_another_process(storage, name, data):
    storage.fs.pipe_file(storage.path(name), data)


@pytest.mark.long
def test_a_video_takes_two_uploads_and_an_export_few(storage, requests, tmp_path):
    videos = write_short_films(tmp_path / "videos", 10)
    with in_process():
        dataset = curate(job(videos, storage.root, scores={"text": "off", "motion": "off"}))
    per_file = Counter(each.partition(" ")[2] for each in requests if "-0000." in each)
    assert sorted(per_file.values()) == [1] * 20, "the compaction reads the local copies"
    assert SEGMENT_COPIES not in os.environ
    assert len(requests) < 450
    storage.remove_tree("shards")
    requests.clear()
    assert export(dataset, "default")["clips"] == 10
    of_the_lease = [each for each in requests if ".writing-" in each or ".spares" in each]
    assert len(requests) - len(of_the_lease) < 30
    assert len(of_the_lease) < 45
    assert sum("/media/" in each for each in requests) == 1


@pytest.mark.long
def test_a_claimed_write_takes_three_requests_and_its_staged_copies_do_not_pile_up(storage, requests, monkeypatch):
    monkeypatch.setattr("curation.storage.locks.RENEW_S", 3600)
    monkeypatch.setattr(fence, "_SPENT_S", 3600)
    with tables_locked(storage):
        storage.write("first", b"")
        requests.clear()
        storage.write("second", b"two")
        assert [each.split()[0] for each in requests] == ["PUT", "HEAD", "PUT"]
        for number in range(40):
            storage.write("small", bytes([number]))
        assert len(storage.files_below("")) < 20
        storage.write("large", bytes(17 << 20))
        assert len(storage.files_below("")) == 6, "four files, the lease and the claim"
        monkeypatch.setattr(fence, "_SPENT_S", 0)
        storage.write("small", b"")
        assert len(storage.files_below("")) == 6
    assert sorted(storage.files_below("")) == ["first", "large", "second", "small"]


def test_the_next_video_is_fetched_once_while_the_current_one_is_open(storage, requests):
    for name in "abc":
        storage.write(name, name.encode())
    requests.clear()
    files = SourceFiles()

    def read(name, upcoming=None):
        item = {"upcoming": upcoming and storage.url(upcoming)}
        with files.opened(storage.url(name), item, {}, {}, Pace()) as (source, _):
            if upcoming:
                wait_until(lambda: any(each.endswith(f"/{upcoming}") for each in requests), 30, requests.__repr__)
            return Path(source.path).read_text()

    assert [read("a", "b"), read("b", "missing")] == ["a", "b"]
    assert [each[-2:] for each in requests if not each.endswith("missing")] == ["/a", "/b"]
    with pytest.raises(CannotDecode, match="missing"):
        read("missing")
    assert [read("a", "b"), read("c")] == ["a", "c"], "another worker has taken b"


def test_a_process_reads_on_while_its_last_segments_are_uploaded():
    may_upload = threading.Event()

    def read(block):
        return message("segment", block["uri"][0].as_py(), {}, pack(segment()))

    def upload(part):
        assert may_upload.wait(30)
        return message("receipt", part["uri"][0].as_py(), {})

    chain = StageChain([(lambda: read, ()), (lambda: upload, ())], uploads=True)
    for name in "abcd":
        assert list(chain(pa.table({"uri": [name]}))) == ["kept"]
    fifth = chain(pa.table({"uri": ["e"]}))
    assert next(fifth) == "scoring", "it waits now"
    may_upload.set()
    receipts = [("receipt", name, {}) for name in "abcde"]
    assert [*fifth, *chain((None, True))] == [*receipts[:4], "scored", "kept", "scoring", receipts[4], "scored"]


def test_a_compaction_keeps_a_column_that_only_a_later_segment_has(storage):
    dataset = Dataset(storage.root)
    committer = Committer(dataset)
    for digit, schema in (("1", CLIPS), ("2", CLIPS.append(pa.field("title", pa.string())))):
        source = {"source_id": digit * 32, "source_uri": digit}
        clips = pa.Table.from_pylist([source | {"clip_id": digit, "start_pts": 0, "title": "a title"}], schema)
        storage.write(f"clips/part-{digit * 32}-0000.parquet", parquet_bytes(clips))
        committer.add(source | {"status": "ok", "clips": 1})
    committer.flush()
    compact(dataset)
    assert dataset.clips()["title"].to_pylist() == [None, "a title"]


def test_in_a_block_each_folder_is_listed_once_and_each_file_fetched_once(storage, requests):
    storage.write("edits/a", b"one")
    requests.clear()
    with as_listed():
        for _ in range(3):
            assert (storage.read("edits/a"), storage.list("sets"), storage.exists("edits/b")) == (b"one", [], False)
        assert len(requests) == 2
        storage.write("sets/s", b"own")
        storage.remove("edits/a")
        assert (storage.read("sets/s"), storage.list("edits")) == (b"own", [])


@pytest.mark.parametrize("root", ["", "/a b+é"])
@pytest.mark.parametrize("small_tree_files", [2, 300])
def test_one_listing_of_a_tree_says_what_those_of_its_folders_say(s3_bucket, root, small_tree_files, monkeypatch):
    monkeypatch.setattr("curation.storage.storage._SMALL_TREE_FILES", small_tree_files)
    storage = Storage(s3_bucket + root)
    for name in ("top", "clips/100% +é", "shards/default/train/a", "shards/default/b"):
        storage.write(name, name.encode())
    storage.fs.pipe_file(f"{storage.base}{'-other/file' if root else '/.tmp-file'}", b"")

    def seen():
        folders = ("", "clips", "shards", "shards/default", "shards/default/train", "none", "none/below")
        return [(storage.exists(each), storage.stamps(each), sorted(storage.folders(each))) for each in folders]

    assert as_listed()(seen)() == seen()


def test_the_copy_of_a_segment_is_never_an_outdated_one(storage, requests, monkeypatch):
    name = f"media/part-{'a' * 32}-0000.tar"
    monkeypatch.setattr(segment_copies, "_bytes_left", 6)
    with segment_copies.keeping_copies():
        for data, fetches in ((b"one", 0), (b"two", 0), (b"without room", 1)):
            storage.write(name, data)
            requests.clear()
            assert (storage.read(name), len(requests)) == (data, fetches)


def test_the_next_block_and_every_transaction_see_the_changes_of_others(storage):
    storage.write("job.yaml", b"one")
    with as_listed():
        assert storage.read("job.yaml") == b"one"
        by_another_process(storage, "job.yaml", b"two")
        with transaction(Dataset(storage.root)):
            assert storage.read("job.yaml") == b"two"
        assert storage.read("job.yaml") == b"two"
    by_another_process(storage, "job.yaml", b"six")
    with as_listed():
        assert storage.read("job.yaml") == b"six"


def test_blocks_that_share_listings_see_a_change_of_this_process(storage):
    for data in (b"one", b"other"):
        storage.write("edits/a", data)
        with as_listed(shared=True):
            assert storage.read("edits/a") == data


@pytest.mark.parametrize("small_bytes", [0, 100])
def test_an_opened_file_is_the_one_that_is_there_now(storage, monkeypatch, small_bytes):
    monkeypatch.setattr(store_cache, "SMALL_BYTES", small_bytes)
    for data in (b"one", b"two", b"longer"):
        by_another_process(storage, "table", data)
        with storage.open("table") as file:
            assert file.read() == data


def test_neighbouring_ranges_and_deletions_share_a_request(storage, requests):
    for name in "ab":
        storage.write(f"media/{name}", b"0123456789")
    requests.clear()
    *found, error = Media(storage).read_many([("a", 6, 2), ("b", 8, 5), ("a", 0, 7), ("a", 1, 1), ("c", 0, 1)])
    assert (found, type(error)) == ([b"67", b"89", b"0123456", b"1"], FileNotFoundError)
    storage.remove_all(["media/a", "media/b", "media/c"])
    assert len(requests) == 4
    assert not storage.list("media")


def test_following_a_job_does_not_poll_its_store(storage, requests):
    record = Mock(ended=None, ray_id="job-2", launched=True)
    storage.write(LOG, b"first")
    requests.clear()
    assert [log_so_far(storage, record) for _ in range(5)] == ["first"] * 5
    assert len(requests) == 1
    storage.write(LOG, b"first second")
    record.ended = "succeeded"
    assert log_so_far(storage, record) == "first second"
