"""A job fits its disk and its memory, says how far a video is, and accounts for its CPU time."""

from pathlib import Path
from typing import Any

import pytest

from curation import machine
from curation.clips.render import render
from curation.cluster import connection
from curation.source import position
from curation.storage.storage import Storage
from pipelines.api.whole_job import curate
from pipelines.errors import Refused
from pipelines.job import space
from pipelines.job.execution import work
from pipelines.job.execution.local import LocalExecutor
from pipelines.job.status.live import Progress
from pipelines.job.status.progress import source_totals, summary
from pipelines.report.costs import read_cpu_time
from tests.benchmarks.harness import timed
from tests.curation.clips.deliveries import delivery_of
from tests.pipelines.export.cropping import footage
from tests.pipelines.full_disk import full_disk
from tests.pipelines.job.jobs import job, write_short_films
from workers.source import SourceActor

GB = 10**9


class TellsEveryFrame(SourceActor):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        position._EVERY_S = 0.0


def test_the_check_of_space_counts_clips_and_shards(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(space, "_free_bytes", lambda _: 10 * GB)
    storage, growth = Storage(str(tmp_path)), space.expected_growth(job("in", tmp_path))
    assert not space.check_space(storage, 1, 2 * GB, growth)
    assert "may need 15.07 GB" in space.check_space(storage, 1, 5 * GB, growth)[0]
    assert not space.check_space(storage, 1, 5 * GB, space.expected_growth(job("in", "out", shards={"write": False})))
    with pytest.raises(Refused, match="no space"):
        space.check_space(storage, 1, 10 * GB, growth)


@pytest.mark.parametrize(("name", "needed"), [("a.mp4", "0.37 GB"), ("a.WebM", "1.07 GB")])
def test_a_job_expects_more_bytes_of_a_format_that_it_encodes(name, needed, tmp_path, monkeypatch):
    monkeypatch.setattr(space, "_free_bytes", lambda _: 0)
    with (tmp_path / name).open("wb") as video:
        video.truncate(GB // 10)
    with pytest.raises(Refused, match=f"may need {needed}"):
        curate(job(tmp_path / name, tmp_path / "out"))


def test_a_rate_that_will_fill_the_disk_is_warned_of_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    free_gb = iter([10, 9.8, 8, 7])
    monkeypatch.setattr(space, "_free_bytes", lambda _: next(free_gb) * GB)
    monkeypatch.setattr(space, "_EVERY_S", 0)
    progress = Progress(bytes=GB)
    watch = space.SpaceWatch(job("in", tmp_path), Storage(str(tmp_path)), progress)
    for _ in range(3):
        progress.bytes_done += GB // 10
        watch.check()
    (warning,) = progress.warnings
    assert "needs 18.00 GB more, and 8.00 GB are free" in warning


def test_a_full_temporary_folder_is_named(tmp_path: Path) -> None:
    data, said = footage("null"), r"name another folder in TMPDIR: .*/clipmill-"
    with full_disk():
        with pytest.raises(OSError, match=said), Storage(str(tmp_path)).new_file("shard.tar") as shard:
            shard.write(render(data, delivery_of(data, fps=8)))
        with pytest.raises(OSError, match=said), Storage("memory://full").new_file("shard.tar") as shard:
            shard.write(bytes(2000))


@pytest.mark.long
def test_a_job_in_a_small_container(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    started, start, shown = [], LocalExecutor._start, []
    monkeypatch.setattr(LocalExecutor, "_start", lambda executor: started.append(executor) or start(executor))
    monkeypatch.setattr(machine, "total_memory", lambda: GB)
    monkeypatch.setattr(connection, "local_cpus", lambda: 4)
    monkeypatch.setattr(connection, "is_chosen", lambda address: False)
    monkeypatch.setattr(work, "SourceActor", TellsEveryFrame)
    spec = job(write_short_films(tmp_path / "in", 2), tmp_path / "out")
    with timed() as cost:
        dataset = curate(spec, show=lambda now: shown.append((now, now.stage, now.clips, now.bytes_done)))
    progress = shown[-1][0]
    assert len(started) == 1
    assert any("memory hold about 1 of 4 workers" in line for line in progress.warnings)

    before_any_clip = [done for _, stage, clips, done in shown if stage == "curating" and not clips]
    assert before_any_clip == sorted(before_any_clip)
    assert len(set(before_any_clip)) > 20
    assert progress.bytes_done == progress.bytes

    steps, seconds, _ = summary(source_totals(dataset), outside_stages=read_cpu_time(dataset.storage))[2].columns
    assert list(steps.cells)[-3:] == ["shards", "the rest", "in all"]
    assert 0.5 * cost.cpu_s < float(list(seconds.cells)[-1]) < cost.cpu_s + 0.1
    assert "<td>the rest</td>" in (tmp_path / "out/report.html").read_text()
