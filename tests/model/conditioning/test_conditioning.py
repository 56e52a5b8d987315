"""The record of what a video is conditioned on, and its dropout."""

import pytest
import torch
from torch import Tensor

from model.conditioning.conditioning import Conditioning, ConditioningError, drop

pytestmark = pytest.mark.quick


def record(**changes: Tensor) -> Conditioning:
    parts = {
        "context": torch.ones(2, 1, 4),
        "vector_ids": torch.ones(2, 3),
        "concat": torch.ones(2, 5, 4, 8, 8),
        "time_context": torch.ones(2, 3, 4),
    }
    return Conditioning(**(parts | changes))


def test_null_conditioning_is_zero_tokens_and_zero_channels_with_the_vector_kept():
    null = record().null()
    assert not null.context.any()
    assert not null.concat.any()
    assert not null.time_context.any()
    assert torch.equal(null.vector_ids, torch.ones(2, 3))


def test_dropout_is_per_video_and_per_part():
    dropped = drop(record(), context=torch.tensor([True, False]), concat=torch.tensor([False, True]))
    assert dropped.context.flatten(1).any(1).tolist() == [False, True]
    assert dropped.time_context.flatten(1).any(1).tolist() == [False, True]
    assert dropped.concat.flatten(1).any(1).tolist() == [True, False]
    assert torch.equal(dropped.vector_ids, torch.ones(2, 3))


def test_nan_in_the_conditioning_is_named():
    bad = torch.ones(2, 5, 4, 8, 8)
    bad[1, 2, 3] = float("nan")
    with pytest.raises(ConditioningError, match=r"conditioning concat: 64 of 2560 values"):
        record(concat=bad).check()
    with pytest.raises(ConditioningError, match="one side only"):
        record().join(Conditioning(context=torch.ones(2, 1, 4), vector_ids=torch.ones(2, 3)))
