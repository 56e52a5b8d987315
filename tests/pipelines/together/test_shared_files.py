"""Datasets that share tars or an export's folder do not harm each other."""

import shutil

import pytest

import clipmill
from pipelines.api.whole_job import curate
from pipelines.job.output import locked
from pipelines.trainers.run import Order, export_for
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job
from tests.pipelines.job.kill_points import files_with
from tests.pipelines.together.numbered_videos import write_video


def take_spans(root, end_of_first_s):
    (root / "list.csv").write_text(f"uri,start,end,caption\n0.mp4,0,{end_of_first_s},first\n1.mp4,0,2,second\n")
    with in_process():
        curate(job(root / "list.csv", root / "part", scores={"text": "off", "motion": "off"}, shards={"write": False}))


@pytest.fixture
def part(tmp_path):
    for video in range(2):
        write_video(tmp_path / f"{video}.mp4", video)
    take_spans(tmp_path, 2)
    return tmp_path / "part"


@pytest.mark.long
@pytest.mark.usefixtures("parts_read_in_place")
def test_a_removal_spares_the_clips_that_only_a_merged_dataset_still_reads(part, tmp_path):
    merged = clipmill.merge(part, tmp_path / "all", progress=False)
    (staying,), (removed,) = merged.where(source="0.mp4"), merged.where(source="1.mp4")
    before, trace = staying.read_bytes(), removed.read_bytes()
    assert staying["media_file"] == removed["media_file"]
    take_spans(tmp_path, 3)

    clipmill.remove(part, tmp_path / "1.mp4")
    assert [clip.read_bytes() for clip in merged] == [before]
    assert not files_with(part, [trace]) | files_with(tmp_path / "all", [trace])
    assert [clip["frames"] for clip in clipmill.merge(part, tmp_path / "all", progress=False)] == [30]


@pytest.mark.usefixtures("parts_read_in_place")
def test_it_is_refused_while_that_dataset_is_busy(part, tmp_path):
    merged = clipmill.merge(part, tmp_path / "all", progress=False)
    take_spans(tmp_path, 3)
    with locked(merged.dataset.storage), pytest.raises(clipmill.DatasetError, match="nothing was removed"):
        clipmill.remove(part, tmp_path / "1.mp4")
    assert len(clipmill.open(part)) == 2


def test_a_copy_leaves_the_exported_files_of_its_original_alone(part, tmp_path):
    def exported(dataset):
        export_for(clipmill.open(dataset).dataset, Order("folder"), tmp_path / "set")
        return sorted(path.read_text().strip() for path in tmp_path.glob("set/*/*.txt"))

    clipmill.open(part).where(source="1.mp4").drop()
    assert exported(part) == ["first"]
    copy = clipmill.open(shutil.copytree(part, tmp_path / "copy"))
    copy.where(source="1.mp4").keep()
    copy.where(source="0.mp4").drop()
    assert exported(copy.path) == exported(part) == ["first", "second"]

    moved = part.rename(tmp_path / "moved")
    assert exported(copy.path) == exported(moved) == ["first", "second"]
    clipmill.open(moved).where(source="0.mp4").drop()
    clipmill.open(moved).where(source="1.mp4").keep()
    assert exported(moved) == ["second"]
