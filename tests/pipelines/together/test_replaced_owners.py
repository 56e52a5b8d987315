"""An owner that is replaced changes nothing afterwards, before whichever call to the file system it froze.

The successor stands for another machine: it sees no file lock, and takes the owner for dead.
"""

import builtins
import fcntl
import json
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count

import pyarrow as pa
import pytest

import clipmill
from curation import mounts
from curation.dataset import _fence, lease
from curation.dataset.attempts import PREFIX, TASKS, Revoked, Run, writing_as
from curation.dataset.owner import owned
from curation.dataset.storage import Storage
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import decide
from pipelines.catalog.tables.locks import TABLES_LOCK, exclusive, tables_locked
from pipelines.catalog.transaction import transaction
from pipelines.changes.join import join
from pipelines.errors import JobFailed, Refused
from pipelines.job.execution.local import LocalExecutor
from pipelines.job.verify import verify
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_short_films
from workers.tasks import in_threads

pytestmark = pytest.mark.xdist_group("seaweedfs")
ON_DISK = [(builtins, "open"), *((os, name) for name in ("mkdir", "replace", "link", "unlink", "remove", "rmdir"))]
ON_STORE = ("pipe_file", "put_file", "cp_file", "rm_file", "rm", "call_s3", "info")


@pytest.fixture
def root(place, request, tmp_path, monkeypatch):
    """On GPFS an owner has a lease, and on NFS a file lock that the server can take away."""
    monkeypatch.setattr(fcntl, "flock", lambda file, how: None)
    monkeypatch.setattr(lease, "_is_dead", lambda owner: True)
    monkeypatch.setattr(lease, "_SETTLE_S", 0)
    monkeypatch.setattr(lease, "RENEW_S", 3600)
    if place == "s3":
        return request.getfixturevalue("s3_bucket")
    (tmp_path / "mountinfo").write_text(f"2 1 0:9 / {tmp_path} rw - {place} server:/x rw")
    monkeypatch.setattr(mounts, "PROCESS", tmp_path)
    return str(tmp_path)


def contents(storage):
    storage.fs.invalidate_cache()
    found = {}
    for path in storage.fs.find(storage.base):
        if not any(mark in path for mark in (PREFIX, "/.tmp-", ".lock", lease.NAME)):
            found[path] = storage.fs.cat_file(path)
    return found


def take_over(storage):
    with _fence.using([]):
        with owned(storage, TABLES_LOCK):
            pass
        with owned(storage, ".decisions.lock", folder="decisions"):
            pass


def has_only_a_check(name, arguments, options):
    """A store cannot tie a deletion or a conditional write to a claim, so one that has passed its check arrives."""
    return name in ("rm_file", "rm") or arguments[0] == "delete_objects" or options.get("mode") == "create"


def is_replaced(storage, work, number):
    """Run `work`, and replace it before this call. Return False if it has made fewer calls."""
    calls, expected, thread = count(), [], threading.RLock()

    def frozen(name, call, *arguments, **options):
        with thread:
            is_counted = not storage.is_local or storage.base in str(arguments[:2])
            if expected or not is_counted or next(calls) != number:
                return call(*arguments, **options)
            expected.append(None)
            take_over(storage)
            expected[0] = contents(storage)
            answer = call(*arguments, **options)
            if has_only_a_check(name, arguments, options):
                expected[0] = contents(storage)
            return answer

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in ON_DISK if storage.is_local else [(storage.fs, name) for name in ON_STORE]:
            patch.setattr(owner, name, partial(frozen, name, getattr(owner, name)))
        try:
            work()
        except (OSError, DatasetError, JobFailed, Refused):
            if not expected:
                raise
    assert not expected or contents(storage) == expected[0], f"it wrote after it was replaced at call {number}"
    return bool(expected)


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


@contextmanager
def as_worker(storage):
    with tables_locked(storage):
        attempt = Run([], TASKS).attempt()
        with suppress(Revoked), writing_as(attempt), _fence.using(_fence.held):
            yield


@contextmanager
def as_rank(storage):
    from model.training.launch.ranks import process_group
    from model.training.output_lock import own_output

    with process_group(threads=0, cpu=True), own_output(storage.root, None, ""), _fence.using(_fence.held):
        yield


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.parametrize(
    ("place", "owner"),
    [
        *((place, owner) for place in ("gpfs", "nfs4") for owner in (tables_locked, exclusive, as_worker, as_rank)),
        ("s3", tables_locked),
        *(long("s3", owner) for owner in (exclusive, as_worker, as_rank)),
    ],
)
def test_no_kind_of_change_by_any_kind_of_owner_arrives_late(root, owner):
    for number in count():
        storage = Storage(f"{root}/{number}")
        storage.make_folder()
        with owner(storage):
            if not is_replaced(storage, partial(change_in_every_way, storage), number):
                break
    assert number > 20
    assert storage.fs.find(storage.base) in (
        [storage.path("clips/e")],
        [storage.path(".attempt.json"), storage.path("clips/e")],
    )


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    folder = tmp_path_factory.mktemp("made")
    with in_process():
        curate(job(write_short_films(folder / "videos", 2), folder / "data"))
    return folder


def join_a_column(dataset, videos):
    join(dataset, pa.table({"clip_id": dataset.clips(["clip_id"])["clip_id"], "stars": [4, 5]}))


def remove_a_video(dataset, videos):
    clipmill.remove(str(dataset), videos / "000.mp4")


def decide_and_prune(dataset, videos):
    decide(str(dataset), {"duration_s": {"drop_lowest": "50%"}}, "default")
    clipmill.prune(str(dataset), "default")


def curate_anew(dataset, videos):
    with in_process():
        curate(job(videos, str(dataset)))


@pytest.mark.parametrize(
    ("place", "command"),
    [
        ("gpfs", join_a_column),
        long("s3", join_a_column),
        *(long("gpfs", command) for command in (remove_a_video, decide_and_prune, curate_anew)),
    ],
)
def test_a_replaced_command_leaves_a_whole_dataset(root, made, command, request):
    """The long ones make hundreds of calls, of the kinds that are tested above, so a sample must do."""
    for number in count(2, 23) if request.node.get_closest_marker("long") else count():
        dataset = Dataset(f"{root}/{number}")
        storage = dataset.storage
        for path in made.glob("data/job.yaml" if command is curate_anew else "data/**/*.*"):
            storage.write(str(path.relative_to(made / "data")), path.read_bytes())
        with suppress(Revoked), transaction(dataset, tables=True):
            if not is_replaced(storage, partial(command, dataset, made / "videos"), number):
                break
        with transaction(dataset, tables=True):
            assert not verify(dataset).problems, number
    assert number > 5


@pytest.mark.parametrize("place", ["gpfs"])
def test_the_processes_of_a_replaced_job_store_nothing(root, made, monkeypatch):
    storage, submit = Storage(f"{root}/out"), LocalExecutor.submit

    def replaced_first(*arguments):
        take_over(storage)
        submit(*arguments)

    monkeypatch.setattr(LocalExecutor, "submit", replaced_first)
    monkeypatch.setattr("curation.cluster.connection.is_chosen", lambda address: False)
    with pytest.raises(JobFailed, match="another clipmill has taken over"):
        curate(job(made / "videos/000.mp4", storage.root))
    assert not [*storage.list("clips"), *storage.list("media"), *storage.list("sources")]


@pytest.mark.parametrize("place", ["gpfs", "s3"])
def test_a_renewal_that_freezes_after_its_check_leaves_the_successors_lease(root, monkeypatch):
    storage, frozen, woken, ended = Storage(root), threading.Event(), threading.Event(), threading.Event()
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
def test_a_late_renewal_of_an_earlier_version_does_not_end_its_successor(root, monkeypatch):
    storage, late, exits = Storage(root), json.dumps({"id": "earlier"}).encode(), []
    monkeypatch.setattr(os, "_exit", exits.append)
    monkeypatch.setattr(lease, "RENEW_S", 0.01)
    storage.write(lease.NAME, late)
    with lease.leased(storage):
        storage.write(lease.NAME, late)
        while storage.read(lease.NAME) == late and not exits:
            time.sleep(0.01)
    assert not exits


@pytest.mark.parametrize("place", ["gpfs"])
def test_the_successor_on_the_tables_also_revokes_the_claim_on_the_choices(root):
    storage = Storage(root)
    with tables_locked(storage), owned(storage, ".decisions.lock", folder="decisions"):
        with pytest.raises(Revoked), storage.new_file("clips/late"), _fence.using([]), tables_locked(storage):
            assert not storage.names("decisions")
        assert not storage.list("clips")


@pytest.mark.parametrize("place", ["gpfs"])
def test_a_write_of_another_thread_outlasts_a_claim(root):
    storage = Storage(root)
    with ExitStack() as writing, ThreadPoolExecutor(1) as other, exclusive(storage):
        other.submit(writing.enter_context, storage.new_file("shards/a")).result()
    assert storage.list("shards") == ["a"]


@pytest.mark.parametrize("place", ["gpfs"])
@pytest.mark.parametrize("mounted", ["clips", "decisions"])
def test_an_owner_writes_to_a_folder_that_is_a_bind_mount(root, mounted, tmp_path, monkeypatch):
    storage, replace = Storage(f"{root}/data"), os.replace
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
