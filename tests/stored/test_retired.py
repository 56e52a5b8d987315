"""A dataset with the values of retired models grows, and keeps these values until it is asked to renew them."""

import shutil
from pathlib import Path

import pyarrow.compute as pc
import pytest
from click.testing import CliRunner

import clipmill
from curation.weights.registry import choose, name_of
from curation.weights.retired import EARLIER_VERSIONS, RETIRED, plain_version
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_rows
from pipelines.commands.main import main
from pipelines.spec.changes import resolve
from tests import media
from tests.pipelines.job.in_process import in_process
from tests.stored.stored import unpacked

INCOMPARABLE = [each for each in RETIRED if not each.successor]
FIRST_VERSIONS = ["sharpness", "block_damage", "copy_signature", "text_area"]


@pytest.fixture
def place(release):
    with unpacked(Path(__file__).with_name(f"{release}.tar.xz")) as folder, in_process():
        shutil.copy(media.film("carphone_pristine.mp4"), folder / "added.mp4")
        yield folder


def run(*arguments, exit_code=0):
    done = CliRunner().invoke(main, [str(each) for each in arguments], catch_exceptions=False)
    assert done.exit_code == exit_code, done.output
    return " ".join(done.output.split())


def state(out, columns):
    """Return each clip's verdict, and these columns with their models."""
    rows = Dataset(out).clips(["clip_id", *columns, *(f"{column}_model" for column in columns)]).to_pylist()
    verdicts = {row["clip_id"]: row["keep"] for row in read_rows(Dataset(out), "default").to_pylist()}
    return {row["clip_id"]: row | {"keep": verdicts[row["clip_id"]]} for row in rows}


def name_in_stored_job(out, retired):
    spec = resolve(str(out), tuple(f"{each.key}={each.name}" for each in retired))
    (out / "job.yaml").write_text(spec.as_yaml())


def models(out, column):
    return set(Dataset(out).clips([f"{column}_model"]).column(0).to_pylist())


@pytest.mark.parametrize("release", ["0dda533"])
@pytest.mark.parametrize("is_named", [False, pytest.param(True, marks=pytest.mark.long)])
def test_new_clips_get_no_value_that_cannot_be_compared_with_the_stored_ones(place, is_named):
    out, columns = place / "dataset", [each.column for each in INCOMPARABLE]
    if is_named:
        name_in_stored_job(out, INCOMPARABLE)
    run("curate", out / "job.yaml", "--set=decision.rules.motion.flow.drop_lowest=50%")
    before = state(out, columns)
    assert {row["keep"] for row in before.values()} == {True, False}

    said = run("curate", place / "added.mp4", "-o", out, "--add")
    after = state(out, columns)
    assert len(after) > len(before)
    assert {clip: after[clip] for clip in before} == before
    for each in INCOMPARABLE:
        assert f"clipmill score {out} --set {each.renewal}" in said
        assert all(row[f"{each.column}_model"] is None for clip, row in after.items() if clip not in before)
    assert "it is retired" in run("find", out, "a square", "-n", 1)
    assert "conse is retired" in run("concept", out, "square", "--text", "a square", exit_code=2)


@pytest.mark.long
@pytest.mark.parametrize("release", ["0dda533"])
@pytest.mark.parametrize("preset", ["offline", "finetune"])
def test_a_preset_keeps_the_verdicts_of_clips_on_which_a_retired_model_failed(place, preset):
    out = place / "dataset"
    run("curate", out / "job.yaml", "--preset", preset)
    run("curate", place / "added.mp4", "-o", out, "--add")
    failed = set(Dataset(out).clips().filter(pc.field("niqe_error").is_valid())["clip_id"].to_pylist())
    assert failed
    assert not any(state(out, [])[clip]["keep"] for clip in failed)


@pytest.mark.long
@pytest.mark.parametrize("release", ["0dda533"])
def test_score_renews_such_values_only_when_their_replacement_is_named_and_merge_waits_for_that(place):
    out, columns = place / "dataset", [each.column for each in INCOMPARABLE]
    before = state(out, columns)
    run("score", out)
    assert state(out, columns) == before
    run("curate", place / "added.mp4", "-o", place / "new", "--profile", "offline", "--set", "scores.text=ppocr")
    assert "cannot be compared" in run("merge", out, place / "new", "-o", place / "both", exit_code=2)

    run("score", out, *(f"--set={each.renewal}" for each in INCOMPARABLE))
    run("merge", out, place / "new", "-o", place / "both")
    for each in INCOMPARABLE:
        assert models(place / "both", each.column) == {name_of(choose("offline")[each.role])}


@pytest.mark.parametrize("release", ["8d2c42f", pytest.param("1df1ced", marks=pytest.mark.long)])
def test_earlier_versions_stay_beside_new_ones_and_a_filter_on_both_says_so(place, release):
    out = place / "edited"
    columns = FIRST_VERSIONS if release == "8d2c42f" else ["sharpness", "text_area"]
    before = state(out, columns)
    run("curate", place / "added.mp4", "-o", out, "--add")
    if release == "8d2c42f":  # it renews the other's outdated crops, and with them all that was measured inside
        run("score", out)
    after = state(out, columns)
    assert {clip: after[clip] for clip in before} == before
    assert all(len(models(out, column)) == 2 for column in columns)
    with pytest.warns(UserWarning, match=f"text_area has an earlier version in {len(before)} of {len(after)} clips"):
        clipmill.open(out).decide({"text_area": {"max": 0.07}}, "little_text")
    assert "--set scores.versions.inspect=2" in run("merge", out, "-o", place / "merged")

    renewals = {each.renewal for each in EARLIER_VERSIONS if each.column in columns}
    run("score", out, *(f"--set={renewal}" for renewal in renewals))
    for each in (each for each in EARLIER_VERSIONS if each.column in columns):
        assert set(map(plain_version, models(out, each.column))) == {each.successor}


@pytest.mark.parametrize("release", ["8d2c42f"])
@pytest.mark.parametrize("retired", RETIRED, ids=lambda each: f"{each.key}={each.name}")
def test_only_a_stored_job_may_name_a_retired_model(place, retired):
    setting, told = f"--set={retired.key}={retired.name}", f"{retired.name} is retired; use {retired.replacement}"
    assert told in run("curate", place / "added.mp4", "-o", place / "new", setting, exit_code=2)
    assert not (place / "new").exists()
    out = place / "edited"
    assert told in run("score", out, setting, exit_code=2)
    name_in_stored_job(out, [retired])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("pipelines.job.score.score_clips", lambda *_: None)
        run("score", out)
