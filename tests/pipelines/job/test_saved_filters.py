"""Filters that a person has saved in the job's decision stay when the job runs again."""

import shutil
from unittest.mock import patch

import pytest

import clipmill
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.migrations.run import FORMAT_FILE
from pipelines.errors import Refused
from pipelines.job.job_rules import NAME, saved_rules
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import end_before_decision, job, write_short_films

OWN = {"duration_s": {"min": 1}, "width": {"min": 100}, "height": {"min": 50}}
SAVED = {"duration_s": {"min": 1.22}, "height": {"min": 50}, "rate_fps": {"min": 10}}  # changed, removed and added


def run(videos, out, rules=OWN, *, add=False, **decision):
    """Returns the warnings about the decision."""
    shown = []
    keys = {"scores": {"text": "off", "motion": "off"}, "shards": {"write": False}}
    spec = job(videos, out, decision={"rules": rules, **decision}, **keys)
    with in_process(), patch("pipelines.report.page.write_report"):
        curate(spec, show=shown.append, add=add)
    return [each for each in shown[-1].warnings if each.startswith("decision")]


def filters(out):
    saved = saved_rules(Dataset(out), "default")
    return {name: {"min": rule["min"]} for name, rule in saved.items() if name != "crop"}


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    videos = write_short_films(tmp_path_factory.mktemp("filters") / "videos", 2)
    assert not run(videos, videos.parent / "out")
    return videos


@pytest.fixture
def out(videos, tmp_path):
    out = shutil.copytree(videos.parent / "out", tmp_path / "out")
    clipmill.open(out).decide({"extends": "none"} | SAVED, name="default")
    return out


@pytest.mark.parametrize("is_of_a_release", [pytest.param(False, marks=pytest.mark.long), True])
def test_they_stay_through_every_rerun(videos, out, is_of_a_release):
    if is_of_a_release:
        (out / NAME).unlink()
        (out / FORMAT_FILE).unlink()
        (out / "report.html").touch()
    for add in (False, True):
        (said,) = run(videos, out, add=add)
        assert "kept the saved filters that differ from the job's: duration_s, rate_fps, width" in said
        assert filters(out) == SAVED
    assert len(clipmill.open(out).decision()) == 1


def test_a_filter_that_the_spec_changes_is_replaced_and_named(videos, out):
    changed = OWN | {"duration_s": {"min": 1.1}, "height": {"min": 60}}
    _, said = run(videos, out, changed)
    assert said.endswith("replace the saved ones: duration_s (was {'min': 1.22, 'on_error': 'drop'})")
    assert filters(out) == {"duration_s": {"min": 1.1}, "height": {"min": 60}, "rate_fps": {"min": 10}}


def test_a_changed_spec_counts_after_an_interrupted_run(videos, out):
    changed = OWN | {"duration_s": {"min": 1.1}}
    with pytest.MonkeyPatch.context() as interrupted:
        end_before_decision(interrupted, KeyboardInterrupt)
        with pytest.raises(KeyboardInterrupt):
            run(videos, out, changed)
    run(videos, out, changed)
    assert filters(out) == SAVED | {"duration_s": {"min": 1.1}}


def test_a_decision_saved_during_the_first_run_gains_the_jobs_filters(videos, out):
    (out / NAME).unlink()
    clipmill.open(out).decide({"extends": "none", "rate_fps": {"min": 10}}, name="default")
    run(videos, out)
    assert filters(out) == OWN | {"rate_fps": {"min": 10}}


def test_a_number_of_validation_videos_is_not_taken_for_a_change(videos, tmp_path):
    for _ in range(2):
        assert not run(videos, tmp_path / "out", {"validation_split": {"videos": 1}})


def test_a_damaged_record_is_refused_with_the_way_out(videos, out):
    (out / NAME).write_text("[")
    with pytest.raises(Refused, match=r"job-filters\.json is damaged; delete it"):
        run(videos, out)
    assert filters(out) == SAVED
