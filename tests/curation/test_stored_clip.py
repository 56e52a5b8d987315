"""A stored clip gives the frames that its film gave; one that cannot be decoded says so."""

from pathlib import Path

import av
import numpy as np
import pytest

from curation.dataset.segment import FinishedClip, Segment
from curation.source import SourceSettings, SourceStage
from curation.stored_clip import StoredClipStage
from curation.video.probe import probe
from tests.media import Shot, render

SETTINGS = SourceSettings(min_s=1.0, max_s=3.0, key_frames=True, small_frames=True)


def test_the_frames_of_a_clip_are_those_of_the_film(tmp_path: Path) -> None:
    """Also where the film's 2 fps grid falls beside the clip's edges: 7 frames a second, clips of 2.36 s."""
    path = tmp_path / "film.mp4"
    with av.open(str(path), "w") as out:
        stream = out.add_stream("libx264", rate=7, options={"g": "1", "crf": "18"})  # every clip is copied
        stream.width, stream.height, stream.pix_fmt = 160, 90, "yuv420p"
        for picture in render(Shot("bunny", 99), (160, 90)):
            out.mux(stream.encode(av.VideoFrame.from_ndarray(picture, format="rgb24")))
        out.mux(stream.encode(None))
    *segments, _ = SourceStage(SETTINGS).run(path)
    clips = [clip for segment in segments if isinstance(segment, Segment) for clip in segment.clips]
    assert len(clips) >= 5
    for clip in clips:
        again = FinishedClip({key: clip.row[key] for key in ("start_s", "duration_s", "start_frame")}, clip.data, b"")
        StoredClipStage(SETTINGS).take_up(again, probe(path).frames)
        assert all(np.array_equal(a, b) for a, b in zip(again.frames, clip.frames, strict=True))
        assert again.small is not None
        assert clip.small is not None
        assert again.small[1] - again.small[1][0] == pytest.approx(clip.small[1] - clip.small[1][0])
        assert again.small[0].shape == clip.small[0].shape
        assert np.abs(again.small[0].astype(int) - clip.small[0]).mean() < 3


def test_a_clip_that_is_no_film_has_no_frames() -> None:
    clip = FinishedClip({"start_s": 0.0, "duration_s": 1.0, "start_frame": 0}, b"no film", b"")
    StoredClipStage(SETTINGS).take_up(clip, 25)
    assert (clip.frames, clip.small) == ([], None)
    assert clip.row["motion_coarse_error"] == clip.row["black_error"] == "not_a_video"
