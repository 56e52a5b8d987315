"""A worker that was given up changes nothing, at whichever of its writes it froze.

The writer is held before a call to the file system. Meanwhile its attempt is revoked, and then it goes on.
"""

import builtins
import os
import pickle
import shutil
import sys
from collections import Counter
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path

import pytest
import ray

import clipmill
from curation.dataset.segment import segment_name
from curation.dataset.steps import Steps
from curation.storage import fence as _fence
from curation.storage.attempts import ACTORS, PREFIX, TASKS, Attempt, Run, claimed, revoke_runs, writing_as
from curation.storage.fence import Revoked
from curation.storage.storage import Storage
from pipelines.api.whole_job import curate
from pipelines.export.shards.write import export
from pipelines.job.status import live
from pipelines.job.verify import verify
from pipelines.trainers.run import Order, export_for
from tests.pipelines.decisions import decide
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_distinct_videos, write_short_films
from tests.synthetic import make_dataset
from tests.workers.test_messages import segment
from workers import tasks
from workers.node_check import marked
from workers.stored import ScoreWriterActor
from workers.wire import message, pack
from workers.writer import WriterActor

SOURCE = "a" * 32
ON_DISK = [(builtins, "open"), *((os, name) for name in ("mkdir", "replace", "link", "unlink", "remove", "rmdir"))]


def contents(storage):
    storage.fs.invalidate_cache()
    return {path: storage.fs.cat_file(path) for path in storage.fs.find(storage.base) if PREFIX not in path}


def is_held(storage, run, work, number, revoke):
    """Run `work` as an attempt that freezes at this call. Returns False if it has ended before."""
    attempt, calls, expected = run.attempt(), count(), []
    on_store = [(storage.fs, name) for name in ("pipe_file", "put_file", "cp_file")]

    def holding(call, *arguments, **options):
        if not expected and storage.base in str(arguments[:2]) and next(calls) == number:
            expected.append(None)
            with pytest.MonkeyPatch.context() as as_driver:
                as_driver.setattr(_fence, "held", [])
                revoke(attempt)
                expected[0] = contents(storage)
        return call(*arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in ON_DISK if storage.is_local else on_store:
            patch.setattr(owner, name, partial(holding, getattr(owner, name)))
        with suppress(Revoked), writing_as(attempt):
            work()
    assert not expected or contents(storage) == expected[0], f"it wrote after it was held at call {number}"
    return bool(expected)


def hold_at_each_write(storage, work, revoke=None):
    """Returns how often it was held. The last attempt is left alone."""
    for number in count():
        run = Run([storage.url("marker")], TASKS)
        was_held = is_held(storage, run, work, number, revoke or (lambda attempt, run=run: run.revoke(attempt.name)))
        run.close()
        if not was_held:
            return number


def store_segment(root):
    note = {"source_id": SOURCE, "index": 4, "steps": ".steps/video/key"}
    WriterActor(root)(message("segment", "/videos/x", note, pack(segment())))


def store_scores(root):
    note = {"source_id": SOURCE, "index": 4, "timings": {}}
    ScoreWriterActor(root, ["frames"])(message("segment", f"clips/.scored-{SOURCE}-4.parquet", note, pack(segment())))


def restore_segment(root):
    steps = Steps(Storage(root))
    steps.folder = ".steps/video/key"
    assert steps.restore_segments([segment_name(SOURCE, 4)])


@pytest.fixture(params=["disk", *(pytest.param(name, marks=pytest.mark.long) for name in ("s3", "gcs"))])
def storage(request, tmp_path):
    root = tmp_path if request.param == "disk" else request.getfixturevalue(f"{request.param}_bucket")
    return Storage(f"{root}/data")


@pytest.mark.xdist_group("seaweedfs")
@pytest.mark.parametrize("how", ["its attempt", "its run"])
@pytest.mark.parametrize("write", [store_segment, store_scores, restore_segment])
def test_an_actor_writes_nothing_once_it_is_revoked(storage, write, how):
    def revoke(attempt):
        if how == "its run":
            revoke_runs(storage)
        else:
            run.revoke(attempt.name)
        storage.remove_tree("clips")  # as a compaction does, so that the same bytes again are noticed

    store_segment(storage.root)
    for number in count():
        run = Run([storage.url("marker")], ACTORS)
        if not is_held(storage, run, partial(write, storage.root), number, revoke):
            break
    revoke_runs(storage)
    assert number >= 2
    assert [name for name in storage.names("clips") if SOURCE in name], "a current attempt does write"
    assert not [path for path in storage.fs.find(storage.base) if PREFIX in path]


def test_no_claim_of_its_thread_lets_a_revoked_attempt_write(tmp_path):
    storage = Storage(tmp_path / "data")
    run = Run([storage.url("marker")], TASKS)
    attempt = run.attempt()
    run.revoke(attempt.name)
    with claimed(Storage(tmp_path / "other"), ""), pytest.raises(Revoked), writing_as(attempt):
        storage.write("late", b"")
    assert not storage.exists("late")


def test_claims_that_end_out_of_order_hide_no_later_attempt(tmp_path, monkeypatch):
    claims = [claimed(Storage(tmp_path / name), "") for name in "ab"]
    for claim in claims:
        claim.__enter__()
    for claim in claims:
        claim.__exit__(None, None, None)
    monkeypatch.setattr(_fence, "held", [_fence.Fence(str(tmp_path / "revoked"), "attempt")])
    with pytest.raises(Revoked):
        Storage(tmp_path).write("late", b"")


def test_a_revoked_task_deletes_nothing(tmp_path):
    storage = Storage(tmp_path)

    def delete():
        storage.remove_all(["clips/a", "clips/b"])
        storage.remove_tree("media")

    for name in ("clips/a", "clips/b", "media/c"):
        storage.write(name, b"1")
    assert hold_at_each_write(storage, delete) >= 2
    assert not contents(storage)


def test_a_worker_of_a_killed_job_does_not_bring_a_removed_video_back(tmp_path):
    root = make_dataset(tmp_path / "data", clips=4)
    storage, attempt = Storage(root), Run([f"{root}/marker"], ACTORS).attempt()
    with writing_as(attempt):
        storage.write("media/.tmp-early", b"it was at work")
    clipmill.remove(root, next(iter(clipmill.open(root))).source_uri)
    before = contents(storage)
    with pytest.raises(Revoked), writing_as(attempt):
        store_segment(str(root))
    assert contents(storage) == before
    assert not list(root.glob(f"{PREFIX}*"))


@pytest.fixture
def held_tasks(monkeypatch, tmp_path):
    """Holds every call of `each` at each of its writes below `tmp_path/out`, and counts that by function."""
    storage, held, in_threads = Storage(tmp_path / "out"), Counter(), tasks.in_threads

    def holding(function, calls, number):
        if _fence.held:
            yield from in_threads(function, calls, 1)
            return
        for call in calls:
            results = []
            times = hold_at_each_write(storage, lambda: results.append(function(*call)))  # noqa: B023
            held[getattr(function, "func", function).__name__] += times
            yield results[-1]

    monkeypatch.setattr(tasks, "in_threads", holding)
    monkeypatch.setattr(live, "EVERY_S", 3600)  # the driver's thread would write progress.json while a task is held
    return held


@pytest.mark.long
def test_a_late_task_of_an_export_changes_no_shard(tmp_path, held_tasks):
    root = str(make_dataset(tmp_path / "out", clips=4))
    for dropped in ("0%", "50%"):
        decide(root, {"motion.coarse": {"drop_lowest": dropped}}, "default")
        export(root, "default")
    assert held_tasks["write_shard"] > 10


@pytest.mark.long
def test_no_late_task_of_a_job_a_takedown_or_a_trainers_folder_changes_anything(tmp_path, held_tasks):
    videos = write_distinct_videos(tmp_path / "videos", 3)
    with in_process():
        dataset = curate(job(videos, tmp_path / "out/data"))
    export_for(dataset, Order("folder", caption="none", trigger="word"), tmp_path / "out/folder")
    clipmill.remove(dataset.storage.root, min(videos.iterdir()))
    assert all(held_tasks[name] for name in ("_write_file", "_delete_now", "write_shard", "_write_task")), held_tasks
    assert not verify(dataset).problems


def own_attempt():
    (fence,) = _fence.held
    return Attempt((fence._run,), os.path.basename(fence._folder))


def write_late(notes, root, name):
    """Write as the attempt that has left its note, which must be refused. This process keeps its own attempt."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(_fence, "held", [])
        with pytest.raises(Revoked), writing_as(pickle.loads(Path(notes, name).read_bytes())):
            Storage(root).write("clips/part-late.parquet", b"late")


class LostWriter(WriterActor):
    """The first one dies. Its successor finds that it is revoked already, and leaves its own attempt behind too."""

    def __call__(self, batch):
        root, notes = self._storage.root, Path(self._storage.root).parent
        if not (notes / "first").exists():
            (notes / "first").write_bytes(pickle.dumps(own_attempt()))
            os._exit(1)
        write_late(notes, root, "first")
        (notes / "last").write_bytes(pickle.dumps(own_attempt()))
        return super().__call__(batch)


@pytest.mark.long
@pytest.mark.xdist_group("ray")
@pytest.mark.parametrize("coordinators", [1, 2])
def test_a_job_revokes_a_lost_writer_at_once_and_all_at_its_end(tmp_path, monkeypatch, ray_cluster, coordinators):
    ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])
    monkeypatch.setattr("pipelines.job.execution.work.WriterActor", LostWriter)
    videos = write_short_films(tmp_path / "videos", 2)
    spec = job(videos, tmp_path / "out", resources={"coordinators": coordinators})
    dataset = curate(spec, ray_cluster.address)
    write_late(tmp_path, tmp_path / "out", "last")
    assert dataset.sources()["status"].to_pylist() == ["ok", "ok"]
    assert not list((tmp_path / "out").glob(f"{PREFIX}*"))


def disturbed_task(root, number):
    notes = Path(root).parent
    if number == 0 and not (notes / "first").exists():
        (notes / "first").write_bytes(pickle.dumps(own_attempt()))
        os._exit(1)
    if number == 0:
        write_late(notes, root, "first")
    if number == 1 and not (notes / "revoked").exists():  # as a takedown does to an export that is running
        (notes / "revoked").touch()
        shutil.rmtree(own_attempt().runs[0])
    Storage(root).write(f"shards/{number}", b"")
    return number


@pytest.mark.xdist_group("ray")
@pytest.mark.usefixtures("ray_cluster")
def test_a_task_is_revoked_before_it_is_repeated_and_one_that_another_command_revokes_is_repeated(tmp_path):
    ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])
    storage = Storage(tmp_path / "out")
    with marked(storage) as markers, tasks.using(lambda: 1, lambda: tasks.Trust(markers=markers)):
        assert list(tasks.each(disturbed_task, ((storage.root, number) for number in range(3)))) == [0, 1, 2]
    assert storage.names("") == ["shards"]
    assert storage.list("shards") == ["0", "1", "2"]
