"""`cuts.detector: off` keeps each video whole, and a job's summary suggests it where it would help."""

import pytest
from click.testing import CliRunner

from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.service.jobs.form import fields
from tests.curation.cuts.test_one_shot import JUMP, edited
from tests.pipelines.job.in_process import in_process

ADVICE = "--set cuts.detector=off"


@pytest.fixture(scope="module")
def video(tmp_path_factory):
    """Ninety frames with a jump, which is only a rejected candidate for the jobs of `curate`."""
    return edited(tmp_path_factory.mktemp("video"), JUMP)


def curate(*arguments):
    settings = ["scores.text=off", "shards.write=false", "clips.min=1s", "cuts.min_confidence=0.9999"]
    with in_process():
        result = CliRunner().invoke(
            main, ["curate", "--preset=none", *map(str, arguments), *(f"--set={each}" for each in settings)]
        )
    assert result.exit_code == 0, result.output
    return result.output


def test_the_summary_suggests_it_if_a_single_shot_was_split(video, tmp_path):
    assert ADVICE in curate(video, "-o", tmp_path / "out")
    assert max(Dataset(tmp_path / "out").clips()["frames"].to_pylist()) < 90


def test_the_summary_is_silent_if_every_shot_stayed_whole(tmp_path):
    assert ADVICE not in curate(edited(tmp_path, "[0]null"), "-o", tmp_path / "out")


def test_the_summary_is_silent_if_a_list_of_time_spans_divided_the_video(tmp_path):
    video, spans = edited(tmp_path, "[0]null"), tmp_path / "spans.csv"
    spans.write_text(f"uri,start_s,end_s\n{video},0,1.2\n{video},1.5,2.7\n")
    assert ADVICE not in curate(spans, "-o", tmp_path / "out")
    assert len(Dataset(tmp_path / "out").clips()) == 2


@pytest.mark.parametrize("route", ["flag", "set", "spec"])
def test_a_video_stays_whole_and_its_continuity_is_measured(video, tmp_path, route):
    spec, out = tmp_path / "job.yaml", tmp_path / "out"
    spec.write_text(f"input: {{uris: [{video}]}}\ncuts: {{detector: off}}\n")
    arguments = {"flag": [video, "--detector", "off"], "set": [video, "--set", "cuts.detector=off"], "spec": [spec]}
    assert ADVICE not in curate(*arguments[route], "-o", out)
    (clip,) = Dataset(out).clips().to_pylist()
    assert clip["frames"] == 90
    assert clip["continuity"] < 0.7
    assert Dataset(out).sources()["detector"].to_pylist() == ["off"]


@pytest.mark.long
def test_scores_that_are_added_later_trim_nothing_either(video, tmp_path):
    out = str(tmp_path / "out")
    settings = ["cuts.detector=off", "scores.motion=off", "shards.write=false", "clips.min=1s"]
    first = ["curate", "--preset=none", str(video), "-o", out, *(f"--set={each}" for each in settings)]
    for command in (first, ["score", out, "--set=scores.motion=coarse"]):
        with in_process():
            result = CliRunner().invoke(main, command)
        assert result.exit_code == 0, result.output
    (clip,) = Dataset(out).clips().to_pylist()
    assert clip["crop_area"] is not None
    assert clip["clean_reason"] is None


def test_the_form_of_the_service_offers_it():
    (field,) = (each for each in fields() if each.path == "cuts.detector")
    assert "off" in field.choices
