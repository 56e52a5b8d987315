"""The retry loop, and what the Ray executor promises: no rounds, long-lived actors, back-pressure, no deadlock."""

import os
import sys
import time
from contextlib import closing
from pathlib import Path

import pyarrow as pa
import pytest
import ray

from pipelines.errors import Refused
from pipelines.job.execution import _reconciler
from pipelines.job.execution.executor import Stage, stream
from pipelines.job.execution.local import LocalExecutor
from pipelines.job.execution.on_ray import RayExecutor
from pipelines.job.resources.demands import Pool
from workers.wire import message, messages

pytestmark = [pytest.mark.xdist_group("ray"), pytest.mark.usefixtures("ray_cluster")]
ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])


class Reader:
    """`slow` waits until the test releases it, and `long` has 30 segments."""

    def __init__(self, folder):
        self.folder = Path(folder)

    def __call__(self, block):
        item = block["uri"][0].as_py()
        while item == "slow" and not (self.folder / "release").exists():
            time.sleep(0.02)
        for index in range(30 if item == "long" else 1):
            (self.folder / f"read-{Path(item).name}-{index}").touch()
            note = {"index": index, "reader": os.getpid(), "upcoming": block.to_pylist()[0].get("upcoming")}
            yield message("segment", item, note, pa.py_buffer(b"clips"))


class Writer(Reader):
    """Dies of `deadly`, and says how far the readers are ahead."""

    def __call__(self, block):
        ((_, item, note, _),) = messages(block)
        if item == "deadly":
            os._exit(1)
        time.sleep(0.02)
        return message("receipt", item, note | {"read": len(list(self.folder.glob("read-*")))})


def run(folder, names, way="ray", readers=Pool(2, 0.5), writer=(Writer, Pool(1, 0.5)), processes=2):  # noqa: B008
    stages = [Stage("source", Reader, (str(folder),), readers), Stage("writer", writer[0], (str(folder),), writer[1])]
    with closing(RayExecutor(stages, len(names)) if way == "ray" else LocalExecutor(stages, processes)) as executor:
        yield from stream(executor, ((name, pa.table({"uri": [name], "address": [name]})) for name in names), 2)


@pytest.mark.long
@pytest.mark.parametrize("way", ["ray", "local"])
def test_a_reader_is_told_its_next_object_which_does_not_wait_for_a_slow_one(tmp_path, way):
    names, upcoming, expected, done = [f"s3://bucket/{number}" for number in range(20)], {}, 0, []
    for kind, item, note in run(tmp_path, ["slow", *names], way):
        if kind == "receipt":
            expected += upcoming.get(note["reader"]) == item
            upcoming[note["reader"]] = note["upcoming"]
        else:
            done.append(item)
        if len(done) == len(names):
            (tmp_path / "release").touch()
    assert sorted(done) == [*sorted(names), "slow"]
    assert expected >= len(names) // 2


@pytest.mark.long
@pytest.mark.parametrize("way", ["ray", "local"])
def test_a_slow_item_holds_up_no_other_and_no_retry(tmp_path, way):
    ends, readers = [], set()
    for kind, item, note in run(tmp_path, ["slow", *map(str, range(20)), "deadly"], way):
        if kind == "receipt":
            readers.add(note["reader"])
        else:
            ends.append((kind, item))
        if kind == "crashed":
            (tmp_path / "release").touch()
    assert ends == [
        *(("done", str(k)) for k in range(20)),
        ("retry", "deadly"),
        ("crashed", "deadly"),
        ("done", "slow"),
    ]
    assert len(readers) == 2


def test_a_reader_waits_for_a_slower_stage(tmp_path):
    ahead = [note["read"] - note["index"] for kind, _, note in run(tmp_path, ["long"]) if kind == "receipt"]
    assert len(ahead) == 30
    assert max(ahead) <= 4


class Scorer(Reader):
    def __call__(self, block):
        ((_, item, note, clips),) = messages(block)
        time.sleep(1)
        return message("segment", item, note | {"scorer": os.getpid()}, clips)


@pytest.mark.long
@pytest.mark.parametrize("cpus", [None, 1.9], ids=["whole node", "part of a cluster"])
def test_an_expensive_stage_gets_more_actors(tmp_path, monkeypatch, cpus):
    monkeypatch.setattr(_reconciler, "_PAYS_OFF", 0.0)
    stages = [
        Stage("source", Reader, (str(tmp_path),), Pool(3, 0.45), balanced=True),
        Stage("score", Scorer, (str(tmp_path),), Pool(1, 0.45), balanced=True),
        Stage("writer", Writer, (str(tmp_path),), Pool(1, 0.1)),
    ]
    scorers, started, ended = set(), [], []

    def items():
        while len(scorers) < 2 and len(started) < 120:
            started.append(str(len(started)))
            yield started[-1], pa.table({"uri": started[-1:]})

    with closing(RayExecutor(stages, 1000, cpus)) as executor:
        for kind, item, note in stream(executor, items(), attempts=1):
            if kind == "receipt":
                scorers.add(note["scorer"])
            else:
                ended.append((kind, item))
    assert len(scorers) >= 2
    assert sorted(ended) == sorted(("done", item) for item in started)


@pytest.mark.long
def test_a_stage_without_room_shares_the_cpus_of_another(tmp_path):
    """As after the loss of a node: the readers hold all CPUs, also when the writer dies."""
    events = run(tmp_path, ["deadly", "a"], readers=Pool(2, 1.0), writer=(Writer, Pool(1, 1.0)))
    assert {item: kind for kind, item, _ in events if item} == {"deadly": "crashed", "a": "done"}


@pytest.mark.parametrize("way", [pytest.param("ray", marks=pytest.mark.long), "local"])
def test_a_stage_that_cannot_start_is_refused_before_any_work(tmp_path, way):
    with pytest.raises(Refused, match="ValueError: invalid literal"):
        list(run(tmp_path, ["a"], way, writer=(int, Pool(1, 0.5))))
    assert not list(tmp_path.iterdir())


class Unloadable(Writer):
    """Dies while it loads, as a native library does, as long as its folder holds a file `fail-*`."""

    def __init__(self, folder):
        super().__init__(folder)
        for mark in self.folder.glob("fail-*"):
            mark.unlink()
            os.write(2, b"libmodel.so: illegal instruction\n")
            os.kill(os.getpid(), 9)


@pytest.mark.long
def test_a_local_worker_that_dies_while_it_loads_costs_no_item_and_says_why(tmp_path):
    for number in range(5):
        (tmp_path / f"fail-{number}").touch()
    # A second process would race with the first for the files.
    alone = {"writer": (Unloadable, Pool(1, 0.5)), "processes": 1}
    with pytest.raises(Refused, match=r"while they load .*signal 9.*memory.*libmodel.so: illegal instruction"):
        list(run(tmp_path, ["a"], "local", **alone))
    events = run(tmp_path, ["a"], "local", **alone)
    assert [kind for kind, _, _ in events] == ["retry", "retry", "receipt", "done"]
