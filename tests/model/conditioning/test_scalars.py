"""Frame rate and motion as the network is told them."""

import json

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from model.conditioning.conditioning import vector_ids
from model.conditioning.motion import DEFAULT, MotionBuckets
from tests.model.conditioning.fitted_motion import fitted_map

pytestmark = pytest.mark.quick


def test_frame_rate_is_given_as_fps_minus_one():
    ids = vector_ids(2, fps=7, motion_bucket=127, augmentation=0.02)
    torch.testing.assert_close(ids, torch.tensor([[6, 127, 0.02]]).expand(2, 3))
    per_video = vector_ids(2, fps=torch.tensor([7.0, 25.0]), motion_bucket=127, elevation=10)
    assert per_video.tolist() == [[6, 127, 0, 10], [24, 127, 0, 10]]
    with pytest.raises(ValueError, match=r"fps 0\.5"):
        vector_ids(1, fps=0.5, motion_bucket=127)
    with pytest.raises(ValueError, match="0 to 255"):
        vector_ids(1, fps=7, motion_bucket=256)


scores = st.floats(0, 50, allow_nan=False)


@given(st.lists(scores, min_size=2, max_size=60), scores, scores)
def test_motion_map_is_monotone(data, a, b):
    maps = [DEFAULT]
    if len(set(data)) > 1:
        try:
            maps.append(fitted_map(data))
        except ValueError:
            assert len({round(x, 12) for x in data}) < 3  # nearly all the same
    for buckets in maps:
        low, high = sorted((a, b))
        assert 0 <= buckets.bucket(low) <= buckets.bucket(high) <= 255
        assert MotionBuckets.from_json(json.loads(json.dumps(buckets.to_json()))) == buckets


def test_fitted_motion_map_spreads_the_data_set_evenly():
    data = torch.rand(5000, generator=torch.Generator().manual_seed(0), dtype=torch.float64).pow(3).mul(4).tolist()
    fitted = fitted_map([*data, float("nan"), float("inf")])
    assert fitted.fitted_on == 5000
    counts = torch.histc(torch.tensor([float(fitted.bucket(x)) for x in data]), 8, 0, 255)
    assert (counts - 625).abs().max() < 60
    assert fitted.bucket(sorted(data)[2500]) == pytest.approx(127, abs=2)


def test_motion_map_refuses_what_could_not_be_scored():
    with pytest.raises(ValueError, match="could not be scored"):
        DEFAULT.bucket(float("nan"))
    with pytest.raises(ValueError, match="two different finite scores"):
        fitted_map([1.0, 1.0, float("nan")])
    with pytest.raises(ValueError, match="increase strictly"):
        MotionBuckets((0.0, 0.0), (0.0, 255.0))
    with pytest.raises(ValueError, match="not decrease"):
        MotionBuckets((0.0, 1.0), (9.0, 3.0))
    with pytest.raises(ValueError, match="missing"):
        MotionBuckets.from_json({"scores": [0, 1]})
