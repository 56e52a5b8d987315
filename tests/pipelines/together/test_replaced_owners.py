"""An owner that is replaced changes nothing afterwards, before whichever call to the file system it froze.

The successor stands for another machine: it sees no file lock, and takes the owner for dead.
"""

import json
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count

import pytest

from curation.storage import fence
from curation.storage import locks as lease
from curation.storage.attempts import SPARES, TASKS, Run, writing_as
from curation.storage.fence import Revoked
from curation.storage.locks import owned
from curation.storage.storage import Storage
from pipelines.api.whole_job import curate
from pipelines.catalog.tables.locks import exclusive, tables_locked
from pipelines.errors import JobFailed
from pipelines.job.execution.local import LocalExecutor
from tests.pipelines.job.jobs import job, write_short_films
from tests.pipelines.together.replacing import contents, is_replaced, take_over
from workers.tasks import in_threads

pytestmark = pytest.mark.xdist_group("seaweedfs")


def change_in_every_way(storage):
    storage.write("clips/a", b"a")
    with storage.new_file("clips/b") as file:
        file.write(b"b")
    storage.create("edits/c", b"c")
    storage.copy("clips/a", "media/d")
    storage.rename("clips/b", "clips/e")
    list(in_threads(storage.write, [("clips/f", b"f")], 2))
    storage.remove("clips/a")
    storage.remove_all(["clips/f", "edits/c"])
    storage.remove_tree("media")


def write_the_same_names(storage):
    for name in ("clips/a", "clips/b", "clips/f", "edits/c", "media/d", "media/g"):
        storage.write(name, b"the successor's")


@contextmanager
def as_worker(storage):
    with tables_locked(storage):
        attempt = Run([], TASKS).attempt()
        with suppress(Revoked), writing_as(attempt), fence.using(fence.held):
            yield


@contextmanager
def as_rank(storage):
    from model.training.launch.ranks import process_group
    from model.training.output_lock import own_output

    with process_group(threads=0, cpu=True), own_output(storage.root, None, ""), fence.using(fence.held):
        yield


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.long
@pytest.mark.parametrize(
    ("place", "owner"),
    [
        *((place, owner) for place in ("gpfs", "nfs4") for owner in (tables_locked, exclusive, as_worker, as_rank)),
        ("s3", tables_locked),
        *(long("s3", owner) for owner in (exclusive, as_worker, as_rank)),
    ],
)
def test_no_kind_of_change_by_any_kind_of_owner_arrives_late(contested_root, owner):
    for number in count():
        storage = Storage(f"{contested_root}/{number}")
        storage.make_folder()
        with owner(storage):
            if not is_replaced(storage, partial(change_in_every_way, storage), number, write_the_same_names):
                break
    assert number > 20
    assert storage.fs.find(storage.base) in (
        [storage.path("clips/e")],
        [storage.path(".attempt.json"), storage.path("clips/e")],
    )


@pytest.mark.parametrize("place", ["s3"])
def test_a_spare_is_deleted_and_replaced_with_its_file(contested_root):
    storage = Storage(contested_root)
    with tables_locked(storage):
        storage.write("media/a", b"first")
        is_replaced(storage, partial(storage.remove_tree, "media"), 0, only_changes=True)
    with tables_locked(storage):
        assert storage.read("media/a") == b"first"
        storage.write("media/a", b"second")
        storage.write("media/b", b"new")
        assert sorted(map(storage.read, storage.files_below(SPARES)))[1:] == [b"new", b"second"]
        storage.remove("media/a")
        storage.remove_tree("media")
    with tables_locked(storage):
        assert not storage.files_below("media")
        assert [name.endswith(".json") for name in storage.files_below(SPARES)] == [True]


@pytest.mark.parametrize("place", ["gpfs"])
def test_the_processes_of_a_replaced_job_store_nothing(contested_root, tmp_path, monkeypatch):
    storage, submit = Storage(f"{contested_root}/out"), LocalExecutor.submit

    def replaced_first(*arguments):
        take_over(storage)
        submit(*arguments)

    monkeypatch.setattr(LocalExecutor, "submit", replaced_first)
    monkeypatch.setattr("curation.cluster.connection.is_chosen", lambda address: False)
    with pytest.raises(JobFailed, match="another clipmill has taken over"):
        curate(job(write_short_films(tmp_path / "videos", 1), storage.root))
    assert not [*storage.list("clips"), *storage.list("media"), *storage.list("sources")]


@pytest.mark.parametrize("place", ["gpfs", "s3"])
def test_a_renewal_that_freezes_after_its_check_leaves_the_successors_lease(contested_root, monkeypatch):
    storage, frozen, woken, ended = Storage(contested_root), threading.Event(), threading.Event(), threading.Event()
    owner, name = (os, "replace") if storage.is_local else (storage.fs, "cp_file")
    move = getattr(owner, name)

    def late(old, new):
        if new.endswith(lease.NAME) and not frozen.is_set():
            monkeypatch.setattr(lease, "RENEW_S", 3600)
            frozen.set()
            woken.wait(30)
        move(old, new)

    monkeypatch.setattr(owner, name, late)
    monkeypatch.setattr(os, "_exit", lambda code: ended.set())
    monkeypatch.setattr(lease, "RENEW_S", 0.01)
    with lease.leased(storage):
        assert frozen.wait(30)
        with lease.leased(storage):
            successors = storage.read(lease.NAME)
            woken.set()
            assert ended.wait(30)
            assert storage.read(lease.NAME) == successors


@pytest.mark.parametrize("place", ["gpfs"])
def test_a_late_renewal_of_an_earlier_version_does_not_end_its_successor(contested_root, monkeypatch):
    storage, late, exits = Storage(contested_root), json.dumps({"id": "earlier"}).encode(), []
    monkeypatch.setattr(os, "_exit", exits.append)
    monkeypatch.setattr(lease, "RENEW_S", 0.01)
    storage.write(lease.NAME, late)
    with lease.leased(storage):
        storage.write(lease.NAME, late)
        while storage.read(lease.NAME) == late and not exits:
            time.sleep(0.01)
    assert not exits


@pytest.mark.parametrize("place", ["gpfs"])
def test_the_successor_on_the_tables_also_revokes_the_claim_on_the_choices(contested_root):
    storage = Storage(contested_root)
    with tables_locked(storage), owned(storage, ".decisions.lock", folder="decisions"):
        with pytest.raises(Revoked), storage.new_file("clips/late"), fence.using([]), tables_locked(storage):
            assert not storage.names("decisions")
        assert not storage.list("clips")


@pytest.mark.parametrize("place", ["gpfs"])
def test_a_write_of_another_thread_outlasts_a_claim(contested_root):
    storage = Storage(contested_root)
    with ExitStack() as writing, ThreadPoolExecutor(1) as other, exclusive(storage):
        other.submit(writing.enter_context, storage.new_file("shards/a")).result()
    assert storage.list("shards") == ["a"]


@pytest.mark.parametrize("place", ["gpfs"])
@pytest.mark.parametrize("mounted", ["clips", "decisions"])
def test_an_owner_writes_to_a_folder_that_is_a_bind_mount(contested_root, mounted, tmp_path, monkeypatch):
    storage, replace = Storage(f"{contested_root}/data"), os.replace
    storage.make_folder(mounted)
    point = storage.path(mounted)
    with (tmp_path / "mountinfo").open("a") as file:
        file.write(f"\n3 2 0:9 /elsewhere {point} rw - gpfs server:/x rw")

    def within_a_mount(old, new):
        assert old.startswith(point) == new.startswith(point)
        replace(old, new)

    monkeypatch.setattr(os, "replace", within_a_mount)
    with tables_locked(storage), exclusive(storage):
        change_in_every_way(storage)
        storage.write("decisions/a", b"a")
    assert list(contents(storage)) == [storage.path("clips/e"), storage.path("decisions/a")]
