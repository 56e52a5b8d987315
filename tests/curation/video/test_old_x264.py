"""Streams that decode correctly only with the x264 build number, which their first packet alone states."""

import io
import re
import subprocess
from pathlib import Path

import av
import numpy as np
import pytest

from curation.clips.clip import EncodedClip, Mode
from curation.clips.cut import cut_clips
from curation.clips.plan import plan
from curation.video.decode import decode
from curation.video.probe import probe
from tests.media import small_bikes


@pytest.fixture(scope="module")
def video(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Lossless and relabelled as build 142: FFmpeg then predicts its blocks as that build did."""
    path = tmp_path_factory.mktemp("x264") / "old.mp4"
    options = ["-frames:v", "30", "-c:v", "libx264", "-qp", "0", "-g", "10"]
    subprocess.run(["ffmpeg", "-v", "error", "-i", str(small_bikes()), *options, str(path)], check=True)
    path.write_bytes(re.sub(rb"x264 - core \d{3}", b"x264 - core 142", path.read_bytes()))
    return path


def played(data: bytes) -> np.ndarray:
    with av.open(io.BytesIO(data)) as container:
        return np.stack([frame.to_ndarray() for frame in container.decode(video=0)]).astype(int)


def test_a_frame_after_a_seek_is_the_one_that_a_player_shows(video: Path) -> None:
    frame = dict(decode(probe(video), np.array([25])))[25]
    assert np.array_equal(frame.to_ndarray(), played(video.read_bytes())[25])


@pytest.mark.parametrize(("mode", "count"), [("smart", 3), ("keyframe", 1)])
def test_clips_show_what_the_source_shows(video: Path, mode: Mode, count: int) -> None:
    info, source = probe(video), played(video.read_bytes())
    spans = plan(info, [], mode=mode, min_s=0.2, max_s=0.4).spans
    assert len(spans) == count
    for span in spans:
        (clip,) = cut_clips(info, [span], mode=mode)
        assert isinstance(clip, EncodedClip)
        assert (clip.copied_s > 0) == (mode == "keyframe")
        assert np.abs(played(clip.data) - source[span.start_frame : span.end_frame]).mean() < 2
