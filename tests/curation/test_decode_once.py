"""The default job's scores take their frames from the pass of shot detection."""

import numpy as np
import pytest

from curation.scoring.runner import clip_input
from curation.scoring.scorer import Frames
from curation.source import SourceSettings, SourceStage
from curation.video import frames
from curation.video import luma as _luma
from tests.media import Shot, make_film
from workers.wire import pack, unpack

SETTINGS = SourceSettings(min_s=1.0, key_frames=True, exact_key_frames=False)


@pytest.fixture
def curated(monkeypatch, tmp_path):
    """Gives the clips of a video of two shots, and the numbers of the frames that were decoded for cuts and scores."""
    path, decode = tmp_path / "a.mp4", frames.decode
    make_film(path, [Shot("bikes.2", 40), Shot("bunny", 40)])

    def run():
        decoded = []

        def counted(*arguments, **options):
            for number, frame in decode(*arguments, **options):
                decoded.append(number)
                yield number, frame

        monkeypatch.setattr(frames, "decode", counted)
        segment, _ = SourceStage(SETTINGS).run(path)
        return segment.clips, decoded

    return run


def test_every_frame_is_decoded_once(curated):
    clips, decoded = curated()
    assert decoded == list(range(80))
    assert [(len(clip.frames), clip.row["sharpness"] > 0, bool(clip.thumbnail)) for clip in clips] == [(3, 1, 1)] * 2


def test_a_video_too_long_to_keep_gets_the_same_scores(curated, monkeypatch):
    kept, _ = curated()
    monkeypatch.setattr(_luma, "_KEPT_BYTES", 500_000)
    clips, decoded = curated()
    assert len(decoded) > 80
    assert [clip.row for clip in clips] == [clip.row for clip in kept]
    assert np.array_equal([clip.frames for clip in clips], [clip.frames for clip in kept])


def test_damaged_hd_video_gets_the_scores_of_a_complete_decode(tmp_path, monkeypatch):
    make_film(tmp_path / "a.mp4", [Shot("bikes.2", 26)], size=(720, 720), crf=44)
    shared, _ = SourceStage(SETTINGS).run(tmp_path / "a.mp4")
    monkeypatch.setattr(_luma, "_KEPT_BYTES", 0)
    again, _ = SourceStage(SETTINGS).run(tmp_path / "a.mp4")
    assert shared.clips[0].row == again.clips[0].row


def test_a_scorer_of_rough_frames_gets_the_same_ones_whatever_else_runs(tmp_path):
    make_film(tmp_path / "a.mp4", [Shot("bikes.2", 40)])
    given = []
    for others in ({}, {"key_frames": True}, {"motion": False}):
        settings = SourceSettings(min_s=1.0, rough_key_frames=True, **others)
        segment, _ = SourceStage(settings).run(tmp_path / "a.mp4")
        (clip,) = unpack("", 0, pack(segment)).clips
        given.append(clip_input(clip, Frames(whole=True, exact=False)).frames)
    assert given[0].shape[0] == 3
    assert np.array_equal(given[0], given[1])
    assert np.array_equal(given[0], given[2])
