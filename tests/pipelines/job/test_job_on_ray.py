"""A job on Ray: its processes are killed, hang, or are stopped, and its dataset is that of an undisturbed job."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
import ray

from pipelines.api.whole_job import curate
from pipelines.job.execution.executor import Stage
from pipelines.job.resources.demands import Pool
from pipelines.job.status.live import Progress
from tests.pipelines.conftest import Cluster
from tests.pipelines.job import fragile
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import add_stage, content, job, rows, seconds_close, write_short_films

pytestmark = [
    pytest.mark.xdist_group("ray"),
    pytest.mark.usefixtures("ray_cluster"),
    pytest.mark.timeout(900),  # wall seconds on a busy machine
]


@pytest.mark.long
def test_a_job_interrupted_then_killed_and_continued_gives_the_same_dataset(
    tmp_path: Path, ray_cluster: Cluster
) -> None:
    """Ctrl-C, then SIGKILL to the command that goes on, from outside, in the middle of its work on Ray."""
    out, films = tmp_path / "out", write_short_films(tmp_path / "films", 12)
    (films / "text.mp4").write_text("This is no film.\n" * 100)
    spec = job(films, out, resources={"source_actors": 1})
    (tmp_path / "job.yaml").write_text(spec.as_yaml())

    def interrupt(progress: Progress) -> None:
        if progress.clips >= 2:
            raise KeyboardInterrupt

    with in_process(), pytest.raises(KeyboardInterrupt):
        curate(spec, show=interrupt)
    assert not (out / "report.html").exists()
    before = set(out.glob("clips/part-*.parquet"))
    assert before
    command = [sys.executable, "-m", "pipelines.commands.main", "curate", str(tmp_path / "job.yaml")]
    with (tmp_path / "log").open("wb") as log:
        process = subprocess.Popen([*command, "--address", ray_cluster.address], stdout=log, stderr=log)
        try:
            deadline = time.monotonic() + 200
            while set(out.glob("clips/part-*.parquet")) <= before:
                assert process.poll() is None, (tmp_path / "log").read_text()
                assert time.monotonic() < deadline
                time.sleep(0.02)
        finally:
            process.kill()
            process.wait()
    assert not (out / "report.html").exists()
    with in_process():
        assert content(curate(spec)) == content(curate(job(films, tmp_path / "undisturbed")))


@pytest.mark.long
def test_sources_that_kill_or_hang_their_process_cost_only_themselves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ray.cloudpickle.register_pickle_by_value(fragile)
    monkeypatch.setattr("pipelines.job.execution.work.SourceActor", fragile.FragileActor)
    monkeypatch.setattr("pipelines.job.execution.work.WriterActor", fragile.FragileWriter)
    films = write_short_films(tmp_path / "films", 7)
    names = ["a-kills-always", "b-good", "b-sticks", "c-hangs", "d-kills-once", "d-swells", "e-good"]
    for path, name in zip(sorted(films.iterdir()), names, strict=True):
        path.rename(films / f"{name}.mp4")
    resources = {"source_actors": 1, "attempts": 2, "timeout": "12 s", "memory": "500 MB"}
    dataset = curate(job(films, tmp_path / "out", resources=resources))
    outcomes = {name: (row["status"], row["reason"]) for name, row in rows(dataset).items()}
    assert outcomes == {
        "a-kills-always.mp4": ("failed", "crashed"),
        "b-good.mp4": ("ok", None),
        "b-sticks.mp4": ("failed", "timeout"),
        "c-hangs.mp4": ("failed", "timeout"),
        "d-kills-once.mp4": ("ok", None),
        "d-swells.mp4": ("failed", "out_of_memory"),
        "e-good.mp4": ("ok", None),
    }
    assert rows(dataset)["a-kills-always.mp4"]["message"] == "the worker process died 2 times on this source"
    assert seconds_close(dataset.sources())
    clips = dataset.clips()["clip_id"].to_pylist()
    assert len(clips) == len(set(clips)) == sum(row["clips"] for row in rows(dataset).values())
    media = {path.name for path in (tmp_path / "out" / "media").iterdir()}
    assert media == set(dataset.clips()["media_file"].to_pylist())  # the hung source's segment is gone


class SlowActor:
    """A stage that marks whose process has worked, and is at it until a second one works, too."""

    def __init__(self, folder: str, *_: Any) -> None:
        self._folder = Path(folder)

    def __call__(self, batch: pa.Table) -> Iterator[pa.Table]:
        (self._folder / str(os.getpid())).touch()
        patience = time.monotonic() + 60
        while len(list(self._folder.iterdir())) < 2 and time.monotonic() < patience:
            time.sleep(0.1)
        yield batch


@pytest.mark.long
def test_a_pool_grows_where_work_waits_and_the_dataset_is_the_same(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])
    films = write_short_films(tmp_path / "films", 4)
    (tmp_path / "workers").mkdir()
    slow = Pool(1, 0.3, between=(1, 3))
    add_stage(monkeypatch, Stage("slow", SlowActor, (str(tmp_path / "workers"),), slow))
    resources = {"source_actors": 1, "source_cpus": 0.5, "cpus": 2}
    grown = curate(job(films, tmp_path / "grown", resources=resources))
    assert 2 <= len(list((tmp_path / "workers").iterdir())) <= 3
    monkeypatch.undo()
    with in_process():
        assert content(grown) == content(curate(job(films, tmp_path / "undisturbed")))
