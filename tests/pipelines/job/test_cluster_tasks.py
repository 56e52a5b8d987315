"""The steps after scoring on a real Ray: the same files as in one process, and no media in the driver."""

import os
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import ray
from click.testing import CliRunner

from curation.scorers.duplicates import neighbours as _neighbours
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.commands.main import main
from pipelines.job.execution.workplace import Workplace
from pipelines.job.status.live import Progress
from pipelines.spec import parse_spec
from pipelines.store import _similar, small_sources
from pipelines.trainers.write import _write_task
from tests.pipelines.decisions import decide
from tests.pipelines.job.kill_points import files
from tests.pipelines.store.test_duplicates_across import many, pairs
from tests.pipelines.store.test_small_sources import add
from tests.synthetic import make_dataset
from workers import tasks
from workers.tasks import each, threads, using

pytestmark = [pytest.mark.xdist_group("ray"), pytest.mark.usefixtures("ray_cluster")]
ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])


@contextmanager
def no_media_here() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        files = type(Storage(".").fs)
        read = files.cat_file

        def refuse(self, path, *arguments, **options):
            assert "/media/" not in path, "the driver reads media"
            return read(self, path, *arguments, **options)

        patch.setattr(files, "cat_file", refuse)
        yield


@pytest.mark.long
def test_results_come_in_order_and_a_dead_worker_loses_none(tmp_path: Path) -> None:
    def work(number: int) -> int:
        time.sleep(0.3 * (number == 0))
        if number == 3 and not (tmp_path / "died").exists():
            (tmp_path / "died").touch()
            os._exit(1)
        if number == 30:
            raise FileNotFoundError(2, "gone", "x.tar")
        return number

    with using(lambda: 2):
        results = each(work, ((number,) for number in range(40)))
        assert [next(results) for _ in range(30)] == list(range(30))
        with pytest.raises(FileNotFoundError) as raised:
            next(results)
        assert raised.value.filename == "x.tar"
        assert list(each(threads, [(), ()])) == [1, 1]
        assert list(each(threads, [(), ()], number=1)) == [2, 2]


def requested_memory() -> float:
    return ray.get_runtime_context().get_assigned_resources().get("memory", 0)


def test_tasks_request_their_memory_but_no_more_than_a_node_has() -> None:
    with using(lambda: 2):
        assert list(each(requested_memory, [(), ()])) == [0, 0]
        assert list(each(requested_memory, [(), ()], memory_bytes=1 << 20)) == [1 << 20] * 2
        assert list(each(requested_memory, [(), ()], memory_bytes=1 << 50)) == [ray.cluster_resources()["memory"]] * 2


def test_tasks_request_less_once_the_only_large_node_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = tasks._capacities()
    views = iter([nodes | {"lost": tasks._Capacity(2, 1 << 42)}])
    monkeypatch.setattr(tasks, "_capacities", lambda: next(views, nodes))
    with using(lambda: 2):
        assert list(each(requested_memory, [(), ()], memory_bytes=1 << 42)) == [ray.cluster_resources()["memory"]] * 2


def test_an_error_just_after_more_tasks_were_submitted_leaves_the_driver_alive() -> None:
    with using(lambda: 2):
        for _ in range(30):
            with pytest.raises(ValueError, match="invalid literal"):
                list(each(int, [("1",), ("x",), *[("1",)] * 20]))


def test_a_job_packs_small_sources_on_its_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(small_sources, "PACK_BYTES", 4000)
    add(tmp_path / "here", range(20))
    spec = parse_spec({"input": {"uris": ["x"]}}, "test")
    with Workplace(spec, None, Dataset(tmp_path / "ray"), Progress()), no_media_here():
        add(tmp_path / "ray", range(20))
    assert len(list(tmp_path.glob("ray/media/pack-*"))) > 2
    assert files(tmp_path / "ray") == files(tmp_path / "here")


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(["--shard-clips", "2"], marks=pytest.mark.long),
        ["--for", "folder", "--caption=none", "--trigger=x", "-o", "OUT"],
    ],
)
def test_export_writes_the_same_files_on_a_cluster(tmp_path: Path, ray_cluster, options: list[str]) -> None:
    root, out = make_dataset(tmp_path / "data", clips=5), tmp_path / "data/shards"
    decide(str(root), {}, "default")

    def export(*more: str) -> dict[Path, bytes]:
        arguments = [str(out) if each == "OUT" else each for each in options]
        result = CliRunner().invoke(main, ["export", str(root), *arguments, *more], catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return {path: path.read_bytes() for path in out.rglob("*") if path.is_file()}

    here = export()
    shutil.rmtree(out)
    with no_media_here():
        assert export("--address", ray_cluster.address) == here


def test_a_node_that_does_not_see_the_export_folder_says_so(tmp_path: Path) -> None:
    with pytest.raises(DatasetError, match="is not shared by all nodes"):
        _write_task(None, None, "", None, str(tmp_path / "elsewhere"), None, set())


def test_deduplication_on_a_cluster_gives_what_it_gives_here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_neighbours, "EXACT_UP_TO", 10)
    monkeypatch.setattr(_similar, "_HOMES", 100)
    here = many(tmp_path / "here", range(25))
    monkeypatch.setattr(_neighbours, "Homes", None)  # the driver cannot search
    with using(lambda: 2):
        assert many(tmp_path / "ray", range(25)) == here
    assert len(pairs(here)) == 24
