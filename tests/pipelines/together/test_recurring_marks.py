"""A dataset learns a logo from the videos in which it is plain, and crops it where the search has missed it."""

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

import clipmill
from curation.clips.delivery import MAX_LOSS, plan_delivery
from pipelines.catalog.dataset import Dataset
from pipelines.choices.review.marks import FILE, find_marks
from pipelines.commands.main import main
from tests.pipelines.job.in_process import in_process
from tests.pipelines.together.recurring_logo import FAINT, LOGO, curate, logo_videos, write_video

pytestmark = pytest.mark.xdist_group("recurring_marks")


@pytest.fixture(scope="module")
def curated(tmp_path_factory):
    folder = tmp_path_factory.mktemp("marks")
    return curate(logo_videos(folder / "videos"), folder / "out")


@pytest.fixture
def out(curated, tmp_path):
    return shutil.copytree(curated, tmp_path / "out")


def run(*arguments, exit_code=0):
    done = CliRunner().invoke(main, [str(each) for each in arguments])
    assert done.exit_code == exit_code, done.output
    return done.output


def uncropped(out):
    """The videos whose clips would be delivered with the logo's place."""
    boxes = {Path(clip.source_uri).stem: plan_delivery(clip, MAX_LOSS).box for clip in clipmill.open(out)}
    return {name for name, box in boxes.items() if box.left < LOGO[2] - 20 and box.top + box.height > LOGO[1] + 10}


@pytest.mark.long
def test_a_job_applies_a_certain_mark_where_the_search_has_missed_it(curated):
    stored = Dataset(curated).clips(["source_uri", "overlay_boxes"]).to_pylist()
    assert {Path(row["source_uri"]).stem for row in stored if not row["overlay_boxes"]} == {"faint", "plain"}
    assert uncropped(curated) == {"plain"}
    assert run("marks", curated).count("4 videos: an overlay in 4") == 1


def test_a_dismissed_mark_stays_dismissed_through_a_rerun_until_it_is_confirmed(curated, out):
    assert "kept uncropped" in run("marks", out, "--dismiss", 1)
    (out / FILE).unlink()
    curate(curated.parent / "videos", out)
    assert uncropped(out) == {"a", "b", "c", "faint", "plain"}
    assert "no mark recurs" in run("marks", out)
    run("edit", "undo", out)
    assert uncropped(out) == {"plain"}


def test_a_rerun_does_not_apply_again_what_a_person_has_undone(curated, out):
    run("edit", "undo", out)
    curate(curated.parent / "videos", out)
    assert uncropped(out) == {"faint", "plain"}


@pytest.mark.long
def test_an_added_video_gets_the_mark_and_a_removed_one_leaves_it(curated, out, tmp_path):
    write_video(tmp_path / "later.mp4", "carphone_pristine.mp4", 5, FAINT)
    curate(tmp_path / "later.mp4", out, add=True)
    assert uncropped(out) == {"plain"}
    run("remove", out, curated.parent / "videos/faint.mp4", "--yes")
    assert (out / FILE).exists(), "no template was learned from this video"
    (mark,) = find_marks(Dataset(out))
    assert {Path(row["source_uri"]).stem for row in mark.clips} == {"a", "b", "c", "later"}
    run("remove", out, curated.parent / "videos/a.mp4", "--yes")
    assert not (out / FILE).exists()


@pytest.mark.long
def test_a_mark_stays_applied_in_a_merge_and_can_be_dismissed_there(curated, tmp_path):
    run("merge", curated, "-o", merged := tmp_path / "merged")
    assert uncropped(merged) == {"plain"}
    run("marks", merged, "--dismiss", 1)
    assert uncropped(merged) == {"a", "b", "c", "faint", "plain"}
    assert uncropped(curated) == {"plain"}


def test_a_drawn_box_is_found_in_other_videos_and_waits_for_a_person(curated, tmp_path):
    out = curate([curated.parent / f"videos/{name}.mp4" for name in ("a", "faint")], tmp_path / "out")
    assert "no mark recurs" in run("marks", out)
    run("edit", "overlay", out, "0.02,0.86,0.2,0.95", "--source", "a.mp4")
    assert "2 videos: an overlay in 1, missed in 1" in run("marks", out, "--learn")
    assert uncropped(out) == {"faint"}
    assert "1 cropped" in run("marks", out, "--confirm", 1)
    assert not uncropped(out)
    assert "nothing to change" in run("marks", out, "--confirm", 1)


def test_a_job_says_where_it_sees_only_a_partition(curated, tmp_path):
    options = [curated.parent / "videos/plain.mp4", "--preset", "clean", "--partition", "0/1", "-o", tmp_path / "out"]
    with in_process():
        assert "learned from this partition alone" in run("curate", *options)


@pytest.mark.long
def test_a_job_says_when_a_mark_is_missed_in_too_many_videos(out, tmp_path, monkeypatch):
    monkeypatch.setattr("pipelines.choices.review.marks._MOST_MARKED", 0)
    write_video(tmp_path / "later.mp4", "carphone_pristine.mp4", 5, FAINT)
    with in_process():
        assert "a mark was missed in 1 video" in run("curate", tmp_path / "later.mp4", "--add", "-o", out)
    assert uncropped(out) == {"later", "plain"}


def test_bad_input_is_named_and_a_damaged_cache_is_made_again(out, tmp_path):
    assert "has the number 7" in run("marks", out, "--confirm", 7, exit_code=2)
    assert "only one" in run("marks", out, "--confirm", 1, "--dismiss", 1, exit_code=2)
    assert "does not exist" in run("marks", tmp_path / "nowhere", exit_code=2)
    (out / FILE).write_text("{")
    assert "4 videos" in run("marks", out)
