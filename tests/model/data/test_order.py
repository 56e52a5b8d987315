"""The order of samples: each once an epoch, and the same on any number of ranks."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from model.data.order import BatchPlan, Purpose, Streams, micro_batches
from tests.examples import examples
from tests.model.data.small_dataset import order_over

pytestmark = pytest.mark.quick


@examples(40)
@given(st.lists(st.integers(1, 9), min_size=1, max_size=12), st.integers(1, 5), st.integers(0, 2**31))
def test_an_epoch_visits_every_sample_once(counts: list[int], window: int, seed: int) -> None:
    shards = np.repeat(np.arange(len(counts)), counts)
    order = order_over(np.arange(len(shards)) * 7, shards, Streams(seed), window_shards=window)
    epochs = [[order[e * len(order) + i] for i in range(len(order))] for e in range(3)]
    assert all(sorted(epoch) == sorted((np.arange(len(shards)) * 7).tolist()) for epoch in epochs)


def test_order_differs_between_epochs_and_seeds_and_stays_in_windows() -> None:
    shards = np.repeat(np.arange(20), 10)
    order = order_over(np.arange(200), shards, Streams(1), window_shards=4)
    first, second = ([order[e * 200 + i] for i in range(200)] for e in (0, 1))
    assert first != second
    assert first != [order_over(np.arange(200), shards, Streams(2), window_shards=4)[i] for i in range(200)]
    assert all(len(set(shards[first[i : i + 40]])) == 4 for i in range(0, 200, 40)), "40 samples come from 4 shards"


@examples(25)
@given(st.lists(st.integers(1, 50), min_size=1, max_size=5), st.integers(1, 7), st.integers(0, 99))
def test_every_bucket_gives_its_stream_in_order_and_its_share(sizes_: list[int], batch: int, seed: int) -> None:
    streams = Streams(seed)
    orders = [order_over(np.arange(n), np.zeros(n, int), streams, stream=i) for i, n in enumerate(sizes_)]
    plan = BatchPlan(orders, batch, streams)
    taken = [0] * len(orders)
    for step in range(60):
        found = plan[step]
        expected = [orders[found.bucket][taken[found.bucket] * batch + i] for i in range(batch)]
        assert found.samples.tolist() == expected
        assert found.ordinals.tolist() == list(range(step * batch, (step + 1) * batch))
        taken[found.bucket] += 1
    assert BatchPlan(orders, batch, streams)[59].samples.tolist() == plan[59].samples.tolist(), "no state"


@pytest.mark.parametrize("world", [1, 2, 4])
def test_ranks_split_a_batch_without_overlap(world: int) -> None:
    places = [micro_batches(16, 2, rank, world) for rank in range(world)]
    in_order = [p for micro in zip(*places, strict=True) for part in micro for p in part]
    assert in_order == list(range(16)), "micro-steps over ranks are the batch in order"


def test_a_batch_that_does_not_divide_is_padded_at_its_end() -> None:
    places = [np.concatenate(micro_batches(13, 2, rank, 3)).tolist() for rank in range(3)]
    assert places == [[0, 1, 6, 7, 12, 13], [2, 3, 8, 9, 14, 15], [4, 5, 10, 11, 16, 17]]


def test_permutations_depend_on_the_published_bit_stream_only() -> None:
    assert Streams(0, "x").permutation(Purpose.SAMPLE_ORDER, 8, 3).tolist() == [7, 1, 6, 5, 0, 2, 3, 4]
