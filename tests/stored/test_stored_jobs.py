"""A release's datasets can be rerun, resumed and added to with every preset, though presets gain rules."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

import clipmill
from curation.rules import presets
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision, read_rows
from pipelines.commands.main import main
from pipelines.spec import read_spec
from pipelines.spec.presets import with_preset
from tests import media
from tests.pipelines.job.in_process import in_process
from tests.stored.stored import ARCHIVES, NEWEST, unpacked

RELEASES = [archive.name.partition(".")[0] for archive in ARCHIVES]
ALWAYS = {("rerun", "0dda533", "clean"), ("resume", "9e80cf6", "clean")}
ALWAYS |= {("rerun", NEWEST.name.partition(".")[0], "clean"), ("add", "0dda533", "finetune")}
"""The rest of the matrix is long."""
TOO_SMALL = "niqe unscored"
"""NIQE has refused the frames of these videos, which is an answer and no gap."""


def matrix(action: str) -> pytest.MarkDecorator:
    cases = [
        pytest.param(release, preset, marks=() if (action, release, preset) in ALWAYS else pytest.mark.long)
        for release in RELEASES
        for preset in presets.names()
        if preset != presets.NONE
    ]
    return pytest.mark.parametrize(("release", "preset"), cases)


@pytest.fixture
def place(release: str) -> Iterator[Path]:
    with unpacked(Path(__file__).with_name(f"{release}.tar.xz")) as folder, in_process():
        yield folder


def run(*arguments: object, exit_code: int = 0) -> str:
    done = CliRunner().invoke(main, [str(each) for each in arguments], catch_exceptions=False)
    assert done.exit_code == exit_code, done.output
    return " ".join(done.output.split())


def clip_ids(out: Path, decision: str | None = None) -> set[str]:
    return {clip.clip_id for clip in clipmill.open(out, decision)}


def reasons(out: Path, decision: str) -> dict[str, set[str]]:
    return {row["clip_id"]: set(row["reasons"]) - {TOO_SMALL} for row in read_rows(Dataset(out), decision).to_pylist()}


def check_no_clip_is_dropped_for_its_age(out: Path, earlier: set[str]) -> None:
    rows = read_rows(Dataset(out), "default").to_pylist()
    assert earlier <= {row["clip_id"] for row in rows}
    dropped = [set(row["reasons"]) - {TOO_SMALL} for row in rows if not row["keep"]]
    assert [reasons for reasons in dropped if reasons and all("unscored" in each for each in reasons)] == []


@matrix("rerun")
def test_a_finished_job_decides_as_the_preset_does(place: Path, preset: str) -> None:
    out = place / "dataset"
    before = clip_ids(out)
    run("curate", place / "job.yaml", "--preset", preset)
    assert clip_ids(out) == before
    assert clip_ids(out, preset) == clip_ids(out, "default")
    run("decide", out, "--preset", preset, "--name", "afterwards")
    assert reasons(out, "default") == reasons(out, "afterwards")


@matrix("resume")
@pytest.mark.usefixtures("without_jump_cuts")
def test_a_stopped_job_is_resumed_and_its_clips_are_not_dropped_for_newer_scores(place: Path, preset: str) -> None:
    out = place / "stopped"
    before = clip_ids(out)
    run("curate", out / "job.yaml", "--preset", preset)
    assert clip_ids(out) == clip_ids(place / "dataset")
    check_no_clip_is_dropped_for_its_age(out, before)
    run("decide", out, "--preset", preset, "--name", "afterwards")
    assert reasons(out, "default") == reasons(out, "afterwards")


@matrix("add")
def test_videos_are_added_and_earlier_clips_are_not_dropped_for_newer_scores(place: Path, preset: str) -> None:
    out = place / "dataset"
    before = clip_ids(out)
    shutil.copy(media.film("bikes.mp4"), place / "added.mp4")
    run("curate", place / "added.mp4", "-o", out, "--add", "--preset", preset)
    assert clip_ids(out) > before
    check_no_clip_is_dropped_for_its_age(out, before)


@pytest.mark.parametrize("release", ["9e80cf6"])
def test_a_job_file_that_already_has_the_newer_rules_is_run_with_a_warning(place: Path) -> None:
    out = place / "edited"
    spec = with_preset(read_spec(str(out / "job.yaml")).with_decision(preset="clean"))
    (out / "job.yaml").write_text(spec.as_yaml())
    said = run("curate", out / "job.yaml")
    assert "left out, because no clip of this dataset has the score: overlay_left" in said
    assert f"clipmill score {out}" in said
    rules = read_decision(Dataset(out), "clean")["rules"]
    assert "continuity" in rules
    assert "overlay_left" not in rules
    assert yaml.safe_load((out / "job.yaml").read_text())["decision"]["preset"] == "clean"


@pytest.mark.parametrize("release", ["9e80cf6"])
def test_a_rule_of_the_user_on_a_newer_score_is_refused_with_the_way_out(place: Path) -> None:
    said = run("curate", place / "edited.yaml", "--set", "decision.rules.overlay_left.max=0.5", exit_code=2)
    assert "rules.overlay_left" in said
    assert f"clipmill score {place / 'edited'}" in said


@pytest.mark.parametrize("release", ["a3424b7"])
def test_a_dataset_without_the_subjects_motion_merges_and_gains_it_and_keeps_its_other_scores(place: Path) -> None:
    out, kept = place / "dataset", ["clip_id", "camera", "camera_model", "shake", "shake_model", "continuity"]
    before = Dataset(out).clips().sort_by("clip_id")
    assert before["motion_subject"].null_count == len(before)
    shutil.copy(media.film("carphone_pristine.mp4"), place / "new.mp4")
    run("curate", place / "new.mp4", "-o", place / "new", "--set", "scores.text=off")
    run("merge", out, place / "new", "-o", place / "merged")
    assert Dataset(place / "merged").clips()["motion_subject"].null_count == len(before)
    run("score", out)
    after = Dataset(out).clips().sort_by("clip_id")
    assert after["motion_subject"].null_count == 0
    assert after.select(kept) == before.select(kept)
