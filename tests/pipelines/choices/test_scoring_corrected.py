"""A corrected clip is judged by its own frames, and gets nothing back that its job had cropped or trimmed away."""

import subprocess

import pytest

import clipmill
from curation.scorers.overlays import _finders, overview
from tests.curation.scorers.test_social_video import write_recording
from tests.media import Shot, make_film
from tests.pipelines.job.in_process import in_process


@pytest.mark.long
def test_the_parts_of_a_screen_recording_get_neither_its_button_nor_its_end_back(tmp_path, monkeypatch):
    write_recording(tmp_path / "a.mp4")
    with in_process():
        clips = clipmill.curate(tmp_path / "a.mp4", tmp_path / "out", preset="clean", shards={"write": False})
        for module in (_finders, overview):  # as if only the whole video showed it
            monkeypatch.setattr(module, "floating_button", lambda frames: None)
        clips.split_clip(clips[0].clip_id, at=3.4)
        first, last = clipmill.score(tmp_path / "out").to_arrow().sort_by("start_s").to_pylist()
    assert "crop_area" not in first["correction"], "it is no longer stale"
    assert first["clean_end_s"] == pytest.approx(2.6, abs=0.1)
    assert last["overlay_left"] > 0.6
    assert last["clean_right"] < 467 / 512


@pytest.mark.long
def test_filters_judge_the_frames_that_a_correction_leaves(tmp_path):
    moving, video, out = tmp_path / "moving.mp4", tmp_path / "a.mp4", tmp_path / "out"
    make_film(moving, [Shot("bikes.2", 50)], size=(320, 136))
    subprocess.run(["ffmpeg", "-v", "error", "-i", moving, "-vf", "tpad=stop=75:stop_mode=clone", video], check=True)
    job = {"cuts": {"detector": "off"}, "decision": {"preset": "none"}, "shards": {"write": False}}
    with in_process():
        clips = clipmill.curate(video, out, progress=False, **job)
    (whole,) = clips
    clips.decide({"motion.coarse": {"min": whole.motion_coarse / 2}})
    clips.decide({"motion.coarse": {"min": whole.motion_coarse * 1.2}}, "fast")

    def kept(name):
        return [clip.clip_id for clip in clipmill.open(out, name)]

    assert (kept("default"), kept("fast")) == ([whole.clip_id], [])
    first, frozen = clips.split_clip(whole.clip_id, at=2.1)
    assert kept("default") == kept("fast") == [first.clip_id]
    with in_process():
        scored = clipmill.score(out, progress=False)
    assert [clip.motion_coarse for clip in scored] == [first.motion_coarse, frozen.motion_coarse]
    clips.undo_edit()
    assert (kept("default"), kept("fast")) == ([whole.clip_id], [])
    assert clips.trim_clip(whole.clip_id, end=0.3).motion_coarse is not None
    assert kept("default") == [whole.clip_id], "it is not dropped for being too short to measure"
