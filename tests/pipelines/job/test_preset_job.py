"""Real jobs with the default preset: copies, advice, the preset's name, and manual choices through later runs."""

import json
import re
import shlex
import subprocess
import tarfile

import pytest
from click.testing import CliRunner

import clipmill
from pipelines.commands.main import main
from tests.media import Shot, make_film
from tests.pipelines.job.in_process import in_process


def run(*arguments, code=0):
    result = CliRunner().invoke(main, list(map(str, arguments)))
    assert result.exit_code == code, result.output
    return result.output


@pytest.mark.timeout(600)
def test_clean_keeps_the_best_copy_and_later_runs_keep_manual_choices(tmp_path, monkeypatch):
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    videos, out = tmp_path / "videos", tmp_path / "out"
    videos.mkdir()
    make_film(videos / "b.mp4", [Shot("bunny", 60)], size=(432, 240))
    worse = ["-s", "324x180", "-sws_flags", "bilinear", "-crf", "26"]
    subprocess.run(["ffmpeg", "-v", "error", "-i", videos / "b.mp4", *worse, videos / "a.mp4"], check=True)
    job = {"decision": {"rules": {"sharpness": {"min": 0}}}, "progress": False}
    clips = clipmill.curate(videos, out, **job)
    kept = clipmill.open(out, "clean")
    assert [clip.height for clip in kept] == [240]
    assert [clip.height for clip in clips.where(verdict="copies worse")] == [180]

    kept.drop(), clips.where("height=180").keep()
    assert clips.decisions == ["default"]
    for again in (lambda: clipmill.curate(videos, out, **job), lambda: clipmill.score(out, progress=False)):
        (out / "decisions/default.yaml").unlink()
        again()
        assert (out / "decisions/default.yaml").exists()
        assert [clip.height for clip in kept] == [180]
    run("export", out, "--decision", "clean")
    assert json.loads((out / "shards/default/index.json").read_text())["by_hand"] == {"kept": 1, "dropped": 1}

    clips.decide({"extends": "clean", "height": {"min": 1}})
    assert kept.record["rules"].keys() >= {"height", "copies"}
    clips.decide({"extends": "none", "height": {"min": 1}})
    assert "no decision called 'clean'" in run("export", out, "--decision", "clean", code=2)


@pytest.mark.long
def test_the_summarys_advice_changes_the_jobs_own_decision_and_its_shards(tmp_path):
    video, out = tmp_path / "black.mp4", tmp_path / "my out"
    subprocess.run(["ffmpeg", "-v", "error", "-f", "lavfi", "-i", "color=black:128x72:d=2.2", video], check=True)

    def curate():
        with in_process():
            return run("curate", video, "-o", out)

    def follow(advice, summary):
        commands = re.search(f"{advice}: (.*)", summary)[1].split(" && ")
        return "".join(run(*shlex.split(command)[1:]) for command in commands)

    def delivered():
        return len(clipmill.open(out, "default")), len(list(out.glob("shards/default/*.tar")))

    said = curate()
    assert re.search(r"Dropped 1 of 1 clip.*black.*No clip is kept", said, re.DOTALL)
    assert delivered() == (0, 0)
    with in_process(), pytest.warns(UserWarning, match="No clip is kept"):
        clipmill.curate(video, out, progress=False)
    assert "\ndecision default: 1 of 1 clip\n" in follow("To keep them all", said)
    assert delivered() == (1, 1)
    said = curate()
    assert delivered() == (1, 1)
    assert "Apply it" not in said, "no shards can be written of nothing"
    make_film(video.with_name("bunny.mp4"), [Shot("bunny", 60)], size=(432, 240))
    with in_process():
        said = run("curate", video.with_name("bunny.mp4"), "-o", out, "--add")
    assert delivered() == (2, 1)
    assert "\ndecision default: 1 of 2 clips\n" in follow("Apply it", said)
    assert json.loads((out / "shards/default/index.json").read_text())["clips"] == 1


@pytest.mark.long
def test_without_ocr_clips_are_still_cropped_and_later_ocr_is_never_undone(tmp_path, monkeypatch):
    plain, video, out = tmp_path / "plain.mp4", tmp_path / "bars.mp4", tmp_path / "out"
    make_film(plain, [Shot("bikes.2", 60)], size=(320, 136))
    subprocess.run(["ffmpeg", "-v", "error", "-i", plain, "-vf", "pad=320:200:0:32", video], check=True)

    def models(*command):
        with in_process():
            run(*command)
        return clipmill.open(out).to_arrow(["crop_area_model", "text_area_model"]).to_pylist()

    with monkeypatch.context() as patch:
        patch.setattr("curation.scorers.text.text_area.PPOCRTextArea.__init__", None)
        without = models("curate", video, "-o", out, "--set=scores.text=off")
    with tarfile.open(out / "shards/default/000000.tar") as tar:
        (sample,) = (json.load(tar.extractfile(each)) for each in tar if each.name.endswith(".json"))
    assert 124 <= sample["height"] <= 136
    assert without[0]["text_area_model"] is None
    with_ocr = models("score", out, "--set=scores.text=fast")
    assert with_ocr[0]["crop_area_model"] != without[0]["crop_area_model"]
    assert models("score", out, "--set=scores.text=off") == with_ocr
