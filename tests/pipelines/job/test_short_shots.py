"""A lower `clips.min` adds the short shots to a dataset, and leaves its other clips alone."""

import shutil
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner

import clipmill
from curation.clips.clip import ClipSpan
from curation.clips.plan import Plan, StoredClip, remaining
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from tests.media import Shot, make_film
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import seconds_close
from tests.pipelines.job.kill_points import killed
from tests.pipelines.many_files import table_sizes

pytestmark = pytest.mark.usefixtures("without_reports")

QUICK = "--set scores.text=off --set scores.motion=off"
LOWER = "curate --add -o out --set clips.min=1s"
SHOTS = {"mixed": [30, 55, 32, 12, 54], "short": [31, 33], "long": [56]}  # frames at 25 fps
ALL = sorted(frames for shots in SHOTS.values() for frames in shots if frames >= 25)


def run(line, code=0):
    result = CliRunner().invoke(main, line.split(), catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    folder = tmp_path_factory.mktemp("short")
    (folder / "videos").mkdir()
    for name, shots in SHOTS.items():
        takes = [Shot(("bikes.1", "bunny")[place % 2], frames) for place, frames in enumerate(shots)]
        make_film(folder / f"videos/{name}.mp4", takes, size=(128, 72))
    with in_process():
        run(f"curate {folder}/videos -o {folder}/out {QUICK}")
    return folder


@pytest.fixture
def here(made, tmp_path, monkeypatch):
    """The executor; `out` is a dataset with a minimum of 2 s."""
    monkeypatch.chdir(tmp_path)
    shutil.copytree(made / "out", "out")
    with in_process() as executor:
        yield executor


def clips(root="out"):
    return {row["frames"]: row for row in Dataset(root).clips().to_pylist()}


def check_complete(root="out"):
    dataset = Dataset(root)
    stored, sources = dataset.clips().to_pylist(), dataset.sources()
    assert sorted(row["frames"] for row in stored) == ALL
    assert all(dataset.clip_bytes(row)[4:8] == b"ftyp" for row in stored)
    assert sources["clips"].to_pylist() == [1, 4, 2]
    assert sources["lost_short_s"].to_pylist() == pytest.approx([0, 12 / 25, 0])
    assert sources["reason"].null_count == 3
    assert seconds_close(sources)
    assert not dataset.storage.exists(".short-shots.json")


@pytest.mark.long
def test_short_shots_are_added_and_the_other_clips_keep_their_bytes_and_edits(here, made):
    path = "out/sources/part-00000.parquet"
    pq.write_table(pq.read_table(path).drop_columns(["min_clip_s"]), path)  # as a release wrote it
    before = {frames: (row["clip_id"], Dataset("out").clip_bytes(row)) for frames, row in clips().items()}
    run(f"edit drop out {before[54][0]}")
    clipmill.open("out").split_clip(before[55][0], at=1)
    read = []
    here.deadly = lambda uri: bool(read.append(Path(uri).stem))

    assert "added 4 clips under 2 s" in run(LOWER)

    check_complete()
    assert read == ["mixed", "short"]
    assert before == {n: (row["clip_id"], Dataset("out").clip_bytes(row)) for n, row in clips().items() if n > 50}
    assert [clips()[frames]["shot"] for frames in (30, 55, 32, 54)] == [0, 1, 2, 4]
    kept = clipmill.open("out").decision("default")
    assert sorted(clip.frames().shape[0] for clip in kept) == [25, 30, 30, 31, 32, 33, 56]
    assert pq.read_metadata("out/shards/default/000000.index.parquet").num_rows == 7
    run("edit undo out")
    assert len(clipmill.open("out")) == len(ALL)

    assert "short shots" not in run(LOWER)
    assert read == ["mixed", "short"]
    assert "run it with --set clips.min=1s" in run(f"curate {made}/videos -o out {QUICK}", 2)


@pytest.mark.long
def test_saved_filters_stay_and_the_summary_names_those_that_drop_new_clips(here):
    Path("rules.yaml").write_text("rules: {duration_s: {min: 1.25}}")
    run("decide out --rules rules.yaml --name default")
    assert "The filters drop 2 of the new ones (too short)" in run(LOWER)


@pytest.mark.long
@pytest.mark.parametrize("after", [1, *range(2, 30, 3)])
def test_a_killed_run_resumes(here, after):
    def lower():
        clipmill.curate([], "out", add=True, clips={"min": "1 s"}, resources={"segment": "1 kB"}, progress=False)

    killed(lower, Path("out").absolute(), after)
    assert {54, 55, 56} <= clips().keys()
    lower()
    check_complete()


@pytest.mark.long
def test_a_video_that_fails_keeps_its_clips_and_is_tried_again(here):
    here.deadly = lambda uri: uri.endswith("mixed.mp4")
    assert "could not be read" in run(LOWER)
    assert sorted(clips()) == [31, 33, 54, 55, 56]
    here.deadly = lambda uri: False
    run("curate --add -o out")
    check_complete()


@pytest.mark.long
@pytest.mark.parametrize("is_large", [False, True])
def test_a_merged_dataset_gets_them_at_the_next_merge(here, is_large):
    with table_sizes(rows_per_file=1, small_files=0) if is_large else table_sizes():
        run("merge out -o all")
        run(f"edit drop all {clips()[54]['clip_id']}")
        run(LOWER)
        run("merge out -o all")
    check_complete()
    check_complete("all")
    assert len(clipmill.open("all").decision("default")) == len(ALL) - 1


def test_new_clips_share_no_frame_with_stored_ones_and_continue_their_shot_numbers():
    edges = [(0, 10), (10, 25), (25, 50), (50, 60), (60, 70)]
    planned = Plan([ClipSpan(a, b, a, b, shot) for shot, (a, b) in enumerate(edges)], 70, 0, 0, 0, 0, 0, 0)
    left = remaining(planned, [StoredClip(10, 51, 1), StoredClip(12, 20, 1)]).spans
    assert [(clip.start_pts, clip.shot) for clip in left] == [(0, 0), (60, 2)]
