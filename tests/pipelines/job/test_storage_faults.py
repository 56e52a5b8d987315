"""Object stores that answer slowly or not at all, and disks that fill up: nothing is lost."""

import errno
import math
import os
import shutil
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from curation.cluster.connection import KEPT
from curation.fetch._s3_files import S3Files
from curation.storage.storage import Storage
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.errors import JobFailed
from pipelines.job import curate as curate_module
from tests.media import film, small_bikes
from tests.pipelines.conftest import Faults
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import content, job, rows, write_short_films


@pytest.mark.long
def test_a_busy_object_store_costs_time_and_nothing_else(s3: Any, s3_faults: Faults, tmp_path: Path) -> None:
    """It is input and output of a job, whose dataset is the same, byte by byte, as on a disk."""
    films = write_short_films(tmp_path / "films", 3)
    (films / "text.mp4").write_text("This is no film.\n" * 100)
    for path in films.iterdir():
        s3.put_file(str(path), f"films/in/{path.name}")
    spec = job("s3://films/in", "s3://films/out", resources={"cpus": 1})
    s3_faults.share, before = 0.15, s3_faults.seen.total()
    try:
        busy = curate(spec)
    finally:
        s3_faults.share = 0.0
    assert s3_faults.seen.total() - before >= 10, "faults were injected"
    assert {name: row["status"] for name, row in rows(busy).items()} == {
        "000.mp4": "ok", "001.mp4": "ok", "002.mp4": "ok", "text.mp4": "failed",
    }  # fmt: skip
    s3.invalidate_cache()
    with in_process():
        undisturbed = curate(job("s3://films/in", tmp_path / "out"))
    for folder in ("clips", "media", "shards/default"):
        names = busy.storage.list(folder)
        assert names == undisturbed.storage.list(folder) != []
        for name in names:
            assert busy.storage.read(f"{folder}/{name}") == undisturbed.storage.read(f"{folder}/{name}")
    assert s3.exists("films/out/report.html")
    listing = s3.find("films/out")
    curate(spec)
    s3.invalidate_cache()
    assert s3.find("films/out") == listing


@pytest.fixture
def impatient_client(s3: Any, monkeypatch: pytest.MonkeyPatch) -> Storage:
    """A folder on S3 whose client gives up at once, so that a short outage outlasts its own retries."""
    storage = Storage("s3://films/outage")
    storage.fs = S3Files(config_kwargs={"retries": {"total_max_attempts": 1}})
    monkeypatch.setattr(storage.fs, "retries", 1)
    storage.write("a", b"first")
    return storage


REQUESTS = {
    "read": lambda storage: storage.read("a") == b"first",
    "write": lambda storage: storage.write("b", b"second") is None,
    "list": lambda storage: "a" in storage.list(""),
    "exists": lambda storage: storage.exists("a"),
    "copy": lambda storage: storage.copy("a", "c") is None,
}


@pytest.mark.parametrize("kind", REQUESTS)
def test_a_job_waits_for_the_end_of_an_outage(impatient_client: Storage, s3_faults: Faults, kind: str) -> None:
    s3_faults.down_until = time.monotonic() + 1
    with curate_module.written(Dataset(impatient_client.root)):
        assert REQUESTS[kind](impatient_client)
    assert time.monotonic() > s3_faults.down_until


def test_only_a_job_waits_and_not_for_ever(impatient_client, s3_faults, monkeypatch) -> None:
    monkeypatch.setattr(s3_faults, "down_until", math.inf)
    with pytest.raises(OSError, match="request rate"):
        impatient_client.read("a")
    monkeypatch.setattr("curation.fetch.outages.PATIENCE_S", 0.2)
    with pytest.raises(JobFailed), curate_module.written(Dataset(impatient_client.root)):
        impatient_client.read("a")


@pytest.mark.long
def test_a_disk_that_fills_up_ends_the_job_and_space_carries_it_on(tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    size = 70 << 20  # what `check_space` asks for, and too little once somebody else writes, too
    if os.geteuid() != 0 or subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "x", disk]).returncode:
        pytest.skip("mounting a small disk needs root")
    films = write_short_films(tmp_path / "films", 1)
    shutil.copy(small_bikes(), films)
    try:
        spec = job(films, disk / "out")

        def fill(progress: Any) -> None:
            if progress.stage == "curating" and not (disk / "other").exists():
                free = os.statvfs(disk).f_bavail * os.statvfs(disk).f_frsize
                (disk / "other").write_bytes(b"\0" * (free - (96 << 10)))

        with in_process():
            with pytest.raises(JobFailed, match="cannot write to"):
                curate(spec, show=fill)
            (disk / "other").unlink()
            assert content(curate(spec)) == content(curate(job(films, tmp_path / "undisturbed")))
    finally:
        subprocess.run(["umount", "-l", disk], check=True)


def test_a_disk_that_is_full_at_the_end_is_told_in_one_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    part = tmp_path / "out" / "sources" / "part-00000.parquet"

    def full(*_: Any, **__: Any) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(part))

    monkeypatch.setattr(curate_module, "_curate_sources", lambda *_: None)
    monkeypatch.setattr("pipelines.job.closing.compact", full)
    result = CliRunner().invoke(main, ["curate", str(film("bikes.mp4")), "-o", str(tmp_path / "out")])
    assert result.exit_code == 1
    last = result.output.splitlines()[-1]
    assert last.startswith(
        f"clipmill: cannot write to {tmp_path}/out/sources/part-00000.parquet: No space left on device"
    )
    assert KEPT in last
