"""An excerpt is a copy of its clip, and never takes that clip's place."""

import subprocess
from pathlib import Path

import pytest

import clipmill
from tests.media import film
from tests.pipelines.job.in_process import in_process


@pytest.mark.long
def test_a_larger_excerpt_with_audio_loses_to_the_mute_whole_clip(tmp_path):
    videos, source = tmp_path / "videos", ["ffmpeg", "-v", "error", "-i", film("bigbuckbunny.mp4")]
    videos.mkdir()
    subprocess.run([*source, "-an", "-s", "256x144", videos / "whole.mp4"], check=True)
    subprocess.run([*source, "-t", "2.6", "-s", "384x216", videos / "excerpt.mp4"], check=True)
    decision = {"preset": "none", "rules": {"copies": {"keep": "best"}}}
    with in_process():
        clips = clipmill.curate(videos, tmp_path / "out", decision=decision, shards={"write": False}, progress=False)
    assert [Path(clip.source_uri).stem for clip in clips.decision()] == ["whole"]
    assert len(clips.where(verdict="copies worse")) == 1
