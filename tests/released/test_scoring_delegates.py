"""Released scoring functions that no job calls any more. `test_model_stages.py` and `test_flaws.py` call the others."""

import numpy as np
import pytest

from curation.dataset.segment import Segment
from curation.errors import CannotDecode, CannotScore
from curation.scorers.motion.coarse_flow import CoarseMotion
from curation.scoring.finished_clip import FinishedClip
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from curation.weights.registry import choose
from tests.curation.scorers.camera_moves import camera_move, shifts
from tests.media import Shot, film_frames, make_film
from workers.wire import message, messages, pack, unpack

pytestmark = [pytest.mark.quick, pytest.mark.filterwarnings("ignore::DeprecationWarning")]


def test_per_clip_gives_each_clip_its_answers_or_its_reason():
    from curation.scores.stages import per_clip

    def brightness(frames):
        if not all(frame.any() for frame in frames):
            raise CannotScore("black", "a frame is black")
        return [int(frame.max()) for frame in frames]

    levels = ([1, 2], [], [0, 3], [4])
    clips = [FinishedClip({}, b"", b"", [np.full((4, 4, 3), level, np.uint8) for level in each]) for each in levels]
    assert per_clip(brightness, clips) == {0: [1, 2], 1: "no_frames", 2: "black", 3: [4]}
    assert per_clip(brightness, [clips[0], clips[1], clips[3]]) == {0: [1, 2], 1: "no_frames", 2: [4]}


def test_motion_columns_has_motion_camera_flaws_and_bars(tmp_path):
    from curation.source import motion_columns

    make_film(tmp_path / "a.mp4", [Shot("bunny", 40)])
    info = probe(tmp_path / "a.mp4")
    frames = FilmFrames(info, small_short_side_px=128)
    arguments = CoarseMotion(), info, frames, frames.grid(2.0), info.end_pts
    columns, small = motion_columns(*arguments)
    expected = CoarseMotion().score(*small)
    assert columns["motion_coarse"] == pytest.approx(expected.score, abs=1e-5)
    assert (columns["camera"], columns["black"], columns["picture_area"]) == (expected.camera, 0.0, 1.0)
    columns, small = motion_columns(*arguments, CannotDecode("damaged", "no frames"))
    assert (columns["camera_error"], columns["black_error"], small) == ("damaged", "damaged", None)


def test_motion_scores_an_input_whose_row_lacks_the_size_and_the_frame_rate():
    from curation.scorers.motion.coarse_flow import grey_frames
    from curation.scorers.motion.scorer import Motion
    from curation.scoring.scorer import ClipInput, Context, LumaFrames

    frames = camera_move(film_frames("bikes.mp4", 1)[0], shifts([(4 * step, 0) for step in range(4)]))
    gray = np.stack(grey_frames(frames, 96))
    scorer = Motion()
    scorer.setup(Context())
    row = {"frames": 4, "duration_s": 2.0}
    (columns,) = scorer.score([ClipInput(frames, np.arange(4) / 2, b"", row, LumaFrames(gray, gray))])
    assert columns["camera"] == "horizontal"
    assert columns["motion_coarse"] == pytest.approx(0.23, abs=0.02)  # as in 0.10


def scored_by(actor, clip):
    block = message("segment", "x", {"source_id": "a", "index": 0}, pack(Segment("a", 0, [clip])))
    return unpack("a", 0, messages(actor(block))[0][3]).clips[0].row


def test_the_flow_actor_scores_a_segment():
    from workers.model_actors import FlowActor

    frames = camera_move(film_frames("bikes.mp4", 1)[0], shifts([(4 * step, 0) for step in range(3)]))
    clip = FinishedClip({"width": 64, "height": 64}, b"", b"", small=(frames, np.arange(3) / 2))
    flow = choose("off", {"flow": {"implementation": "rife"}})["flow"]
    assert scored_by(FlowActor(flow, False), clip)["motion_flow"] > 0.05


def test_the_caption_actor_judges_the_captions_that_a_clip_has():
    from workers.model_actors import CaptionActor

    row = {"duration_s": 1.0, "caption_spatial": "I cannot help with that request."}
    clip = FinishedClip(row, b"", b"", list(film_frames("bikes.mp4", 3)))
    assert scored_by(CaptionActor({}, False), clip)["caption_flaw"] == "refusal"
