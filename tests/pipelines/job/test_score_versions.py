"""What the second versions of scores correct, and that a dataset with the paper's motion keeps it."""

import shutil
from pathlib import Path

import av
import cv2
import numpy as np
import pyarrow.parquet as pq
import pytest
import yaml
from click.testing import CliRunner

import clipmill
from pipelines.api.whole_job import curate, score
from pipelines.catalog.dataset import Dataset
from pipelines.changes.merging.merge import Options, merge
from pipelines.commands.decide import decide_command
from pipelines.spec import SpecError
from pipelines.spec.changes import resolve
from tests.media import film_frames
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job

YELLOW, GREEN = (235, 215, 35), (40, 210, 60)
SIDE_PX, SQUARE_PX = 128, 28


def write_square(path, color=YELLOW, speed_px=1, ground_seed=0, change=lambda frame: frame):
    """Write 26 lossless frames of a square that moves right over an enlarged texture."""
    random = np.random.default_rng(ground_seed)
    ground = 60 + sum(cv2.resize(random.normal(0, 10, (cells, cells)), (SIDE_PX,) * 2) for cells in (5, 64))
    paint = cv2.resize(film_frames("bikes.mp4", 1)[0][..., 1], (SQUARE_PX,) * 2)[..., None] / 1000 + 0.75
    with av.open(str(path), "w") as container:
        stream = container.add_stream("libx264", 24, {"qp": "1", "preset": "ultrafast"}, width=SIDE_PX, height=SIDE_PX)
        for left in range(4, 4 + 26 * speed_px, speed_px):
            frame = np.dstack([ground.astype(np.uint8)] * 3)
            frame[40 : 40 + SQUARE_PX, left : left + SQUARE_PX] = paint * color
            container.mux(stream.encode(av.VideoFrame.from_ndarray(change(frame))))
        container.mux(stream.encode())


def clips_of(folder):
    return {Path(row["source_uri"]).stem: row for row in Dataset(str(folder)).clips().to_pylist()}


def copies(clips):
    """Return the names of the clips that are or have a copy."""
    matched = [row for row in clips.values() if row["nearest_match"] == "copy"]
    ids = {row[column] for row in matched for column in ("clip_id", "nearest_clip")}
    return {name for name, row in clips.items() if row["clip_id"] in ids}


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    """The datasets `new` and `old` of the same videos. As in a release, the old one's job does not name versions."""
    root = tmp_path_factory.mktemp("versions")
    (videos := root / "videos").mkdir()
    write_square(videos / "yellow.mp4")
    write_square(videos / "graded.mp4", change=lambda frame: (frame * (0.9, 0.8, 0.7) + 20).astype(np.uint8))
    write_square(videos / "green.mp4", GREEN)
    write_square(videos / "elsewhere.mp4", ground_seed=1)
    write_square(videos / "fast.mp4", speed_px=3)
    write_square(videos / "blurred.mp4", speed_px=2, change=lambda frame: cv2.GaussianBlur(frame[::-1], (0, 0), 3))
    with in_process():
        curate(job(videos, root / "new"))
        curate(job(videos, root / "old", scores={"text": "off", "versions": {"motion_coarse": 1}}))
    stored = yaml.safe_load((root / "old/job.yaml").read_text())
    del stored["scores"]["versions"]
    (root / "old/job.yaml").write_text(yaml.safe_dump(stored))
    return root


@pytest.mark.long
def test_an_object_that_is_three_times_as_fast_scores_about_three_times_the_motion(root):
    old, new = clips_of(root / "old"), clips_of(root / "new")
    assert old["fast"]["motion_coarse"] < 2 * old["yellow"]["motion_coarse"]
    assert 2.5 < new["fast"]["motion_coarse"] / new["yellow"]["motion_coarse"] < 4.5


def test_another_color_or_background_is_no_copy_but_a_graded_clip_is(root):
    assert copies(clips_of(root / "new")) == {"yellow", "graded"}


def test_a_small_drawing_is_neither_blurry_nor_damaged(root):
    new = clips_of(root / "new")
    assert new["yellow"]["sharpness"] > 0.22
    assert new["blurred"]["sharpness"] < 0.22
    assert max(row["block_damage"] for row in new.values()) < 0.5


@pytest.mark.long
def test_a_dataset_keeps_the_papers_motion_until_it_is_asked_for_the_other(root, tmp_path):
    out, before = shutil.copytree(root / "old", tmp_path / "out"), clips_of(root / "old")
    write_square(tmp_path / "added.mp4", speed_px=2, change=lambda frame: frame.swapaxes(0, 1).copy())
    with in_process():
        curate(job(tmp_path / "added.mp4", out), add=True)
        score(resolve(str(out), ()))
        kept = clips_of(out)
        score(resolve(str(out), ("scores.versions.motion_coarse=2",)))
    renewed, new = clips_of(out), clips_of(root / "new")
    assert {row["motion_coarse_model"] for row in kept.values()} == {"farneback"}
    assert all(kept[name]["motion_coarse"] == row["motion_coarse"] for name, row in before.items())
    assert {row["motion_coarse_model"] for row in renewed.values()} == {"motion_coarse@2"}
    for column in ("motion_coarse", "flow_dx"):
        assert renewed["fast"][column] == pytest.approx(new["fast"][column], rel=0.05)
    assert copies(renewed) == copies(new)


@pytest.mark.long
def test_a_merge_of_both_versions_says_so_and_finds_the_copies_between_them(root, tmp_path, capsys):
    old = shutil.copytree(root / "old", tmp_path / "old")
    write_square(tmp_path / "mirrored.mp4", speed_px=3, change=lambda frame: frame[:, ::-1].copy())
    with in_process():
        curate(job(tmp_path / "mirrored.mp4", tmp_path / "new"))
        clipmill.merge([old, tmp_path / "new"], tmp_path / "both")
    assert "--set scores.versions.motion_coarse=2" in capsys.readouterr().err
    assert {"fast", "mirrored"} <= copies(clips_of(tmp_path / "both"))


@pytest.mark.long
@pytest.mark.filterwarnings("error:.*has an earlier version")
def test_a_filter_on_a_score_in_both_versions_warns(root, tmp_path):
    out, rules = shutil.copytree(root / "old", tmp_path / "out"), {"motion.coarse": {"min": 0.1}}
    clipmill.open(out).decide(rules)
    part = next((out / "clips").glob("*.parquet"))
    clips = pq.read_table(part)
    at = clips.column_names.index("motion_coarse_model")
    models = ["motion_coarse@2", *clips[at].to_pylist()[1:]]  # as an interrupted `score` leaves them
    pq.write_table(clips.set_column(at, clips.field(at), [models]), part)
    clipmill.open(out).decide({"sharpness": {"min": 0.1}})
    with pytest.warns(UserWarning, match="motion.coarse has an earlier version in 5 of 6 clips"):
        clipmill.open(out).decide(rules)
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump({"rules": rules}))
    result = CliRunner().invoke(decide_command, [str(out), "--rules", str(tmp_path / "rules.yaml")])
    assert "--set scores.versions.motion_coarse=2" in result.stderr
    with in_process():
        merged = merge([str(out)], str(tmp_path / "merged"), Options())
    assert any("motion.coarse has an earlier version in 5 of 6 clips" in line for line in merged.warnings)


def test_the_profile_paper_measures_motion_as_the_paper_does():
    paper = job("in", "out", models={"profile": "paper"})
    assert paper.scoring_tasks()[0].models()["motion_coarse"] == "farneback+clip"


def test_an_unknown_version_is_refused():
    with pytest.raises(SpecError, match=r"scores\.versions\.sharpness"):
        job("in", "out", scores={"versions": {"sharpness": 3}})
