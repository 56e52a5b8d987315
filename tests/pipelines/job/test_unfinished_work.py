"""Jobs that were killed, and videos that were not whole or not readable when a job met them."""

import errno
import os
import subprocess
import sys
import tempfile

import pytest
from click.testing import CliRunner

import clipmill
from curation.scratch import ScratchFolder
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.service.jobs.tally import Tallies
from pipelines.store.commit import Committer
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, rows, write_distinct_videos

CHEAP = {"scores": {"text": "off", "motion": "off"}}


def run(videos, out):
    with in_process():
        return curate(job(videos, out, **CHEAP))


@pytest.fixture
def videos(tmp_path):
    return write_distinct_videos(tmp_path / "videos", 2)


def interrupt(*_):
    raise KeyboardInterrupt


@pytest.mark.long
@pytest.mark.usefixtures("without_reports")
@pytest.mark.parametrize("stored", ["its clips", "nothing"])
def test_a_takedown_keeps_a_video_out_of_a_killed_job(videos, tmp_path, monkeypatch, stored):
    out = tmp_path / "out"
    with monkeypatch.context() as patch:
        patch.setattr(Committer, "_write" if stored == "its clips" else "__init__", interrupt)
        with pytest.raises(KeyboardInterrupt):
            run(videos, out)
    with pytest.raises(clipmill.DatasetError, match="its job is unfinished"):
        clipmill.remove(out, videos / "typo.mp4")
    deletion = clipmill.remove(out, "001.mp4" if stored == "its clips" else videos / "001.mp4")
    assert deletion.clips == (stored == "its clips")
    assert not list(out.glob("media/*.tar"))
    assert list(rows(run(videos, out))) == ["000.mp4"]


@pytest.mark.usefixtures("without_reports")
def test_a_job_clears_the_scratch_folders_of_killed_processes_and_no_others(videos, tmp_path, monkeypatch):
    (scratch := tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(scratch))
    killed = "import os; from curation.scratch import ScratchFolder; kept = ScratchFolder(); os.kill(os.getpid(), 9)"
    subprocess.run([sys.executable, "-c", killed], env=os.environ | {"TMPDIR": str(scratch)}, check=False)
    assert len(list(scratch.iterdir())) == 1
    with ScratchFolder() as in_use:
        run(videos, tmp_path / "out")
        assert list(map(str, scratch.glob("clipmill-scratch-*"))) == [in_use]


@pytest.mark.parametrize("is_edited", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_half_copied_video_is_named_and_then_replaced_by_the_whole_one(tmp_path, is_edited):
    video, out = tmp_path / "a.mp4", tmp_path / "out"
    source = ["-f", "lavfi", "-i", "testsrc2=s=128x72:r=12:d=6", "-g", "12", "-movflags", "faststart"]
    subprocess.run(["ffmpeg", "-v", "error", *source, video], check=True)
    whole = video.read_bytes()
    video.write_bytes(whole[: len(whole) * 6 // 10])
    dataset = run(video, out)
    with in_process():
        said = CliRunner().invoke(main, ["curate", str(out / "job.yaml")]).output
    assert "1 video ended early" in said
    assert "a.mp4: the header states 6.0 s" in (out / "report.html").read_text()
    assert Tallies().of(dataset).examples == (("truncated", "a.mp4"),)
    if is_edited:
        clipmill.open(out).tag("seen")
    video.write_bytes(whole)
    reasons = [row["reason"] for row in rows(run(video, out)).values()]
    assert reasons == ([None, "truncated"] if is_edited else [None])


@pytest.mark.usefixtures("without_reports")
def test_a_folder_that_cannot_be_read_is_reported_as_that_until_it_can(videos, tmp_path, monkeypatch):
    (closed := videos / "theirs").mkdir()
    (videos / "001.mp4").rename(closed / "001.mp4")
    scandir = os.scandir

    def refusing(path):  # root may read any folder
        if path == str(closed):
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return scandir(path)

    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", refusing)
        row = rows(run(videos, tmp_path / "out"))["theirs"]
    assert (row["reason"], "cannot be read (permission denied)" in row["message"]) == ("unreadable", True)
    run(videos, tmp_path / "out")
    assert list(rows(Dataset(tmp_path / "out"))) == ["000.mp4", "001.mp4"]
