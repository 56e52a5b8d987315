"""The flow of the profiles for a CPU, on known moves of a real frame."""

import numpy as np
import pytest

from curation.errors import CannotScore
from curation.scorers.motion.dis_flow import DisMotion
from tests.curation.scorers.camera_moves import camera_move, shifts, times
from tests.media import film_frames

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("speed_px", [0, 1, 4, 15, 30, 50])
def test_a_pan_is_measured_within_a_tenth(speed_px):
    frames = camera_move(film_frames("bikes.mp4", 2, step=200)[1], shifts([(speed_px * i, 0) for i in range(3)]))
    (score,) = DisMotion().magnitudes([(frames, times(3))])
    assert score == pytest.approx(speed_px * 16 / frames.shape[1], rel=0.1, abs=0.01)


@pytest.mark.parametrize("size", [(32, 32), (32, 400), (400, 32)])
def test_the_smallest_frames_are_scored_beside_a_clip_that_cannot_be(size):
    frames = np.random.default_rng(0).integers(0, 255, (1, *size), np.uint8).repeat(2, axis=0)
    short, still = DisMotion().magnitudes([(frames[:1], times(1)), (frames, times(2))])
    assert isinstance(short, CannotScore)
    assert still < 0.01
