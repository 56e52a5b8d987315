"""A model that is not told the rate gets the nearest frames of any clip."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from model.data.decode import CannotRead, pick_frames
from model.data.selection import fits

pytestmark = pytest.mark.quick
RATES = (8, 12, 15, 24000 / 1001, 24, 25, 30000 / 1001, 30, 50, 60)


def picked(times_s, frames=33, seed=0, **options):
    return pick_frames(times_s, frames, (16, 16), np.random.default_rng(seed), **options)


@pytest.mark.parametrize("rate", RATES)
def test_each_frame_is_within_about_half_a_frame_of_its_time_at_16_fps(rate):
    times_s = np.arange(int(4 * rate)) / rate
    for seed in range(20):
        numbers, fps = picked(times_s, seed=seed, resample=True)
        late_s = times_s[numbers] - times_s[numbers[0]] - np.arange(33) / 16
        assert fps == 16
        assert np.abs(late_s).max() <= 0.56 / rate
    with pytest.raises(CannotRead, match="do not fit"):
        picked(times_s)


def test_the_steps_from_24_fps_alternate_also_with_rounded_times():
    for seed in range(20):
        numbers, _ = picked(np.round(np.arange(100) / 24, 3), seed=seed, resample=True)
        assert np.diff(numbers).tolist() == [1, 2] * 16


def test_a_variable_rate_is_followed_by_its_times():
    times_s = np.r_[np.arange(90) / 60, 1.5 + np.arange(30) / 20]
    numbers, _ = picked(times_s, resample=True)
    late_s = times_s[numbers] - times_s[numbers[0]] - np.arange(33) / 16
    assert np.abs(late_s).max() <= 0.56 / 20


def test_a_clip_whose_every_nth_frame_fits_gives_the_same_frames_either_way():
    times_s = np.arange(200) / 48
    assert picked(times_s, resample=True)[0].tolist() == picked(times_s)[0].tolist()


@given(st.sampled_from(RATES), st.integers(1, 130), st.integers(2, 40))
def test_a_clip_that_is_selected_can_be_read_and_is_long_enough(rate, has, wanted):
    if fits(np.array([has]), np.array([rate], np.float32), wanted, (16, 16), resample=True)[0]:
        assert len(picked(np.arange(has) / rate, wanted, resample=True)[0]) == wanted
        assert (wanted - 1) / 16 <= (has - 0.5) / rate
    else:
        assert (wanted - 1) / 16 > (has - 1) / rate
