"""`scores.motion: only` measures the flow and the camera, and `clipmill score` adds the rest."""

import pytest
from click.testing import CliRunner

import clipmill
from pipelines.commands.main import main
from pipelines.spec import parse_spec
from tests.media import Shot, make_film
from tests.pipelines.job.in_process import in_process


def run(*arguments):
    with in_process():
        return CliRunner().invoke(main, list(map(str, arguments)))


@pytest.mark.long
def test_the_other_scores_can_be_added_later(tmp_path):
    video, out = tmp_path / "a.mp4", tmp_path / "out"
    make_film(video, [Shot("bunny", 75)], [], size=(256, 144), gop=12)
    curate = ("curate", video, "--preset=none", "--set=scores.text=off", "-o")
    assert run(*curate, out, "--set=scores.motion=only").exit_code == run(*curate, tmp_path / "all").exit_code == 0
    (clip,), (whole,) = clipmill.open(out), clipmill.open(tmp_path / "all")
    assert (clip["motion_coarse"], clip["camera"]) == (whole["motion_coarse"], whole["camera"])
    assert (clip["sharpness"], clip["sharpness_error"]) == (None, None)

    assert "clipmill score" in run(*curate, out, "--set=scores.motion=coarse").output
    assert run("score", out, "--set=scores.motion=coarse").exit_code == 0
    (clip,) = clipmill.open(out)
    assert clip["sharpness"] == pytest.approx(whole["sharpness"], abs=0.02)


def test_a_missing_score_names_the_setting():
    spec = parse_spec({"input": {"uris": ["a.mp4"]}, "output": "out", "scores": {"motion": "only"}}, "job.yaml")
    assert spec.why_off("sharpness") == spec.why_off("text_area.cropped") == "scores.motion is only"
    assert spec.why_off("camera") is spec.why_off("text_area") is None
