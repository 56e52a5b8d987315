"""What counts as a still image or as snow, for the score `slideshow`."""

import cv2
import numpy as np
import pytest

from curation.scorers.flaws.stillness import snow_fraction, still_fraction
from curation.scorers.frames import _overlay_boxes
from curation.scorers.overlays.bars import Rect
from tests.curation.scorers.test_quality import SHOTS, luma, passes, warped

pytestmark = pytest.mark.quick
TICKER = Rect(0, 250, 512, 288)


def with_ticker(frames):
    frames = frames.copy()
    TICKER.of(frames)[:] = 30
    for number, frame in enumerate(frames):
        cv2.putText(frame, "FERRIES RESUME THEIR SERVICE TODAY", (100 - 40 * number, 278), 0, 0.8, 255, 2)
    return frames


def with_noise(frames):
    return (frames + np.random.default_rng(0).normal(0, 16, frames.shape)).clip(0, 255).astype(np.uint8)


def in_changing_light(frames):
    gammas = np.linspace(0.8, 1.3, len(frames))[:, None, None]
    return (255 * (frames / 255) ** gammas).round().astype(np.uint8)


def panned_and_zoomed(frames):
    return np.stack([warped(frame, -7 * k, -2 * k, 1 + 0.02 * k) for k, frame in enumerate(frames)])


@pytest.mark.parametrize("shot", SHOTS)
@pytest.mark.parametrize("change", [np.copy, panned_and_zoomed, with_noise, in_changing_light])
def test_a_change_of_the_whole_image_makes_no_still_move_and_no_video_still(shot, change):
    frames = luma(*shot)
    assert still_fraction(change(frames)) == 0
    assert still_fraction(change(frames[[0] * 5])) == 1


@pytest.mark.parametrize("shot", SHOTS)
def test_what_moves_in_an_overlay_does_not_count(shot):
    frames = luma(*shot)
    still = with_ticker(panned_and_zoomed(frames[[0] * 5]))
    assert (still_fraction(still), still_fraction(still, [TICKER])) == (0, 1)
    assert still_fraction(with_ticker(frames), [TICKER]) == 0
    assert still_fraction(frames, [Rect(0, 0, 512, 288)]) == 0


def test_an_overlay_that_is_trimmed_off_hides_nothing():
    sides = {"left": 0.25, "top": 0.5, "right": 1, "bottom": 1}
    row = {"overlay_boxes": [sides | {"start_s": 0, "end_s": 1}]}
    assert _overlay_boxes(row, (288, 512), Rect(0, 44, 512, 244)) == [Rect(128, 100, 512, 200)]
    row |= {"clean_start_frame": 25, "clean_end_frame": 100, "clean_start_s": 1.0, "clean_end_s": 4.0}
    assert _overlay_boxes(row, (288, 512), Rect(0, 44, 512, 244)) == []


def test_a_slow_change_is_no_slideshow_but_a_new_part_of_a_slide_is():
    frames = luma(*SHOTS[0])[[0] * 12]
    frames[:, 100:180, 200:300] = 60
    slow, slide = frames.copy(), frames.copy()
    slow[:, 100:180, 200:300] += 2 * np.arange(12, dtype=np.uint8)[:, None, None]
    slide[6:, 100:180, 200:300] = 200
    assert passes("slideshow", still_fraction(slow))
    assert not passes("slideshow", still_fraction(slide))


def test_snow_is_told_from_a_pan_over_gravel():
    random = np.random.default_rng(0)
    snow, gravel = random.integers(60, 200, (50, 72, 128), np.uint8), random.integers(60, 200, (72, 600), np.uint8)
    assert snow_fraction(snow) == snow_fraction(snow.repeat(2, axis=0)) == 1
    assert snow_fraction(np.stack([gravel[:, 8 * k : 8 * k + 128] for k in range(50)])) == 0
    assert snow_fraction(luma(*SHOTS[0], step=1, size=(128, 72))) == 0
