"""Batches: order and results do not depend on their size; running out of GPU memory halves them and says so."""

import logging
from collections.abc import Sequence

import pytest
import torch

from curation.scoring.batching import Batches

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("size", [1, 3, 7, 100])
def test_results_are_in_order_for_any_batch_size(size: int) -> None:
    assert Batches(size, "model").map(lambda batch: [2 * x for x in batch], list(range(10))) == [
        2 * x for x in range(10)
    ]


def test_out_of_memory_halves_the_batch_and_says_so(caplog: pytest.LogCaptureFixture) -> None:
    seen: list[int] = []

    def run(batch: Sequence[int]) -> list[int]:
        seen.append(len(batch))
        if len(batch) > 3:
            raise torch.cuda.OutOfMemoryError("no room")
        return [x + 1 for x in batch]

    batches = Batches(16, "raft_large")
    with caplog.at_level(logging.WARNING):
        assert batches.map(run, list(range(10))) == list(range(1, 11))
    assert seen == [10, 5, 2, 2, 2, 2, 2]
    assert (batches.size, batches.halved) == (2, 2)
    assert "raft_large: out of GPU memory with a batch of 10, continuing with 5" in caplog.text


def test_a_halved_batch_grows_again_and_tries_ever_more_seldom_while_it_cannot() -> None:
    room = 4

    def run(batch: Sequence[int]) -> Sequence[int]:
        if len(batch) > room:
            raise torch.cuda.OutOfMemoryError("no room")
        return batch

    batches = Batches(16, "model")
    assert batches.map(run, range(1000)) == list(range(1000))
    assert (batches.size, batches.halved) == (4, 2 + 5)  # after 8, 16, 32, 64 and 128 batches
    room = 100
    batches.map(run, range(2000))
    assert batches.size == 16


def test_one_item_that_does_not_fit_is_an_error() -> None:
    def run(batch: Sequence[int]) -> list[int]:
        raise torch.cuda.OutOfMemoryError("no room")

    with pytest.raises(torch.cuda.OutOfMemoryError):
        Batches(4, "model").map(run, [1, 2])


def test_an_empty_clip_list_is_no_call() -> None:
    assert Batches(4, "model").map(lambda batch: pytest.fail("called"), []) == []
