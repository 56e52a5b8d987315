"""The rare paths that delete files: the last row of a table, leftovers, and what is derived from a removed video."""

import shutil

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner

import clipmill
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.rows.corrected_columns import forget_column_values, read_column_values, write_column_values
from pipelines.catalog.tables.unfinished import WRITES
from pipelines.choices.footage.former_clips import forget_clips, remember_clips
from pipelines.choices.writes import finish_writes
from pipelines.commands.main import main
from pipelines.trainers._destination import Destination
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_short_films

SCORES = {"motion": "off", "text": "off"}


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    return sorted(write_short_films(tmp_path_factory.mktemp("deleting") / "videos", 3).glob("*.mp4"))


@pytest.fixture(scope="module")
def curated(videos):
    with in_process():
        return curate(job(videos[0].parent, videos[0].parents[1] / "out", scores=SCORES)).storage.local()


@pytest.fixture
def out(curated, tmp_path):
    return shutil.copytree(curated, tmp_path / "out")


def run(*arguments):
    with in_process():
        result = CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False)
    assert result.exit_code == 0, result.output


def clip_of(out, video):
    return next(clip for clip in clipmill.open(out) if clip.source_uri.endswith(video.name))


def test_the_last_former_clip_takes_its_file_along(out, videos):
    clip = clip_of(out, videos[0])
    remember_clips(Dataset(out), [clip.source_id])
    assert len(list((out / "edits/former").iterdir())) == 1
    forget_clips(Dataset(out), [clip.clip_id])
    assert list(out.glob("edits/former/*")) == []


def test_joined_values_are_erased_for_the_named_clips_alone(out):
    write_column_values(Dataset(out), {"a": {"rating": 1}, "b": {"rating": 2}})
    forget_column_values(Dataset(out), ["a", "c"])
    assert read_column_values(Dataset(out)) == {"b": {"rating": 2}}


def test_an_interrupted_change_of_an_earlier_release_is_finished(out):
    Dataset(out).storage.write(WRITES, b"{}")
    finish_writes(open_catalog(Dataset(out)))
    assert not (out / WRITES).exists()
    assert len(clipmill.open(out, "default")) == 3


def test_a_report_that_cannot_be_written_again_does_not_outlast_a_removal(out, videos, monkeypatch):
    def refuse(*_):
        raise DatasetError("no report")

    monkeypatch.setattr("pipelines.changes.removal.decisions.write_report", refuse)
    clipmill.remove(out, [videos[0].name])
    assert not (out / "report.html").exists()
    assert list(out.glob("statistics/default.*")) == []


def test_a_removed_clip_leaves_the_errors_of_an_export(out, videos):
    errors = out / "shards/default/errors.parquet"
    pq.write_table(pa.table({"clip_id": [clip_of(out, videos[0]).clip_id]}), errors)
    clipmill.remove(out, [videos[0].name])
    assert not errors.exists()


def test_a_merged_dataset_stays_whole_when_its_part_loses_a_video_that_came_later(videos, tmp_path):
    part, other, merged = (tmp_path / name for name in ("part", "other", "merged"))
    with in_process():
        curate(job(videos[0], part, scores=SCORES))
        curate(job(videos[1], other, scores=SCORES))
    run("merge", part, other, "-o", merged)
    run("curate", videos[2], "-o", part, "--add")
    clipmill.remove(part, [videos[2].name])
    assert (len(clipmill.open(part)), len(clipmill.open(merged))) == (1, 2)
    run("verify", merged)


@pytest.mark.filterwarnings("ignore::UserWarning")  # about these tiny clips
def test_the_next_export_deletes_a_leftover_of_a_removed_video(out, videos, tmp_path):
    folder, clip_id = tmp_path / "export", clip_of(out, videos[0]).clip_id
    how = {"trainer": "ltx", "caption": "none", "trigger": "any", "lengths": (25,)}
    clipmill.open(out, "default").export(str(folder), **how)
    leftover = next(folder.rglob(f"{clip_id}*.mp4")).with_suffix(".npz")
    clipmill.remove(out, [videos[0].name])
    leftover.write_bytes(b"a trainer's cache")
    clipmill.open(out, "default").export(str(folder), **how)
    assert list(folder.rglob(f"{clip_id}*")) == []


def test_neither_a_killed_export_nor_a_failed_write_leaves_a_partial_file(tmp_path):
    (tmp_path / ".partial-a.mp4").touch()
    (tmp_path / "folder").mkdir()
    with Destination(tmp_path).locked():
        assert list(tmp_path.glob(".partial-*")) == []
        with pytest.raises(IsADirectoryError):
            Destination(tmp_path).put("folder", b"data")
    assert list(tmp_path.glob(".partial-*")) == []
