"""Scoring a corrected clip does not bring back what its job had cropped or trimmed away."""

import pytest

import clipmill
from curation.scorers.overlays import overlays
from tests.curation.scorers.test_social_video import write_recording
from tests.pipelines.job.in_process import in_process


def test_the_parts_of_a_screen_recording_get_neither_its_button_nor_its_end_back(tmp_path, monkeypatch):
    write_recording(tmp_path / "a.mp4")
    with in_process():
        clips = clipmill.curate(tmp_path / "a.mp4", tmp_path / "out", preset="clean", shards={"write": False})
        clips.split_clip(clips[0].clip_id, at=3.4)
        monkeypatch.setattr(overlays, "floating_button", lambda frames: None)  # as if only the whole video showed it
        first, last = clipmill.score(tmp_path / "out").to_arrow().sort_by("start_s").to_pylist()
    assert "crop_area" not in first["correction"], "it is no longer stale"
    assert first["clean_end_s"] == pytest.approx(2.6, abs=0.1)
    assert last["overlay_left"] > 0.6
    assert last["clean_right"] < 467 / 512
