"""Which samples make up which step: a pure function of (seed, step), with nothing to save and nothing to skip.

Samples that can share a batch (same frames and size, see buckets.py) form a *bucket*. Every global batch comes from one
bucket. Each bucket is an endless stream, epoch after epoch; an epoch visits every sample of the bucket exactly once.
Within an epoch, shards are permuted, then the samples inside windows of a few shards: the reads of a while stay in a
few files (and in the page cache), yet neighbours in a shard do not share a batch.

Which bucket a step draws from is fixed in cycles: each cycle holds every bucket in proportion to its weight, in an
order permuted per cycle. So the number of batches a bucket has given before any step is known at once.
"""

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache

import numpy as np

# ----------------------------------------------------------------------------------------------------------------------
# Randomness that depends on *what is drawn*, never on who draws it: Philox streams keyed by (seed, sample ordinal).
#
# The ordinal of a sample is its number in the whole run: step * global batch + place in the batch. Order, crop,
# caption, dropout, sigma and noise of a sample are read from streams that only (seed, label, ordinal, purpose) decide,
# so they are the same on any number of ranks and loader workers, and after any resume. There is no generator state to
# save.
#
# Philox (Salmon et al. 2011) is a counter-based generator: a 128-bit key and a 256-bit counter give a block of output.
# The key is made of (seed, label), the upper words of the counter of (purpose, ordinal), and the lowest word counts.


class Purpose(IntEnum):
    """What a stream is for. The numbers are part of the format: a change changes every run."""

    SHARD_ORDER = 1
    SAMPLE_ORDER = 2
    BUCKET_ORDER = 3
    FRAMES = 4
    CROP = 5
    CAPTION = 6
    DROPOUT = 7
    SIGMA = 8
    NOISE = 9
    AUGMENTATION = 10
    POSTERIOR = 11
    REPLACEMENT = 12
    FIRST_FRAME = 13


class Streams:
    """All streams of one training stage."""

    def __init__(self, seed: int, label: str = "") -> None:
        digest = hashlib.sha256(f"{seed}/{label}".encode()).digest()
        self._key = np.frombuffer(digest[:16], dtype=np.uint64)

    def bits(self, purpose: Purpose, a: int, b: int = 0) -> np.random.Philox:
        """The bit generator of (purpose, a, b)."""
        counter = np.array([0, int(purpose), a, b], dtype=np.uint64)
        return np.random.Philox(key=self._key, counter=counter)

    def draws(self, purpose: Purpose, ordinal: int) -> np.random.Generator:
        """Numbers for one sample: uniform, normal and so on."""
        return np.random.Generator(self.bits(purpose, ordinal))

    def permutation(self, purpose: Purpose, size: int, a: int, b: int = 0) -> np.ndarray:
        """A permutation of range(size), int64.

        Sorting raw 64-bit words depends on the bit stream only, which numpy promises not to change between versions
        (it promises no such thing for `Generator.permutation`).
        """
        return np.argsort(self.bits(purpose, a, b).random_raw(size), kind="stable")


def ordinal_of(key: str) -> int:
    """An ordinal that belongs to a clip, whatever other clips there are and in whichever order."""
    return int.from_bytes(hashlib.sha256(key.encode()).digest()[:7], "little")


# ----------------------------------------------------------------------------------------------------------------------

MAX_CYCLE = 4096


class EpochOrder:
    """Endless stream over the samples of one bucket.

    Args:
        counts: the bucket's samples in each shard, (shards,).
        members: the numbers of its samples in these shards, one shard after the other. Asked for a window at a time.
        window_shards: how many shards are mixed with each other.
        stream: tells buckets of the same run apart.
    """

    def __init__(
        self,
        counts: np.ndarray,
        members: Callable[[Sequence[int]], np.ndarray],
        streams: Streams,
        *,
        window_shards: int = 16,
        stream: int = 0,
    ) -> None:
        self._shards = np.flatnonzero(counts)
        self._counts, self._length = counts[self._shards], int(counts.sum())
        if not self._length:
            raise ValueError("an order over no samples")
        self.members, self._streams, self._stream = members, streams, stream
        self._window_shards = max(1, window_shards)
        self._windows = lru_cache(maxsize=4)(self._window)
        self._epochs = lru_cache(maxsize=2)(self._epoch)

    @property
    def samples(self) -> np.ndarray:
        """All samples, by shard. This reads the index of each."""
        return self.members(self._shards.tolist())

    def spread(self, count: int) -> np.ndarray:
        """Return at most `count` samples at even distances. This reads only the indexes of their shards."""
        places, ends = np.unique(np.arange(count) * self._length // count), np.cumsum(self._counts)
        shard_of = np.searchsorted(ends, places, side="right")
        found = []
        for shard in np.unique(shard_of):
            from_end = places[shard_of == shard] - ends[shard]
            found.append(self.members([int(self._shards[shard])])[from_end])
        return np.concatenate(found)

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, position: int) -> int:
        """The sample at a position of the endless stream; position // len(self) is the epoch."""
        epoch, inside = divmod(position, self._length)
        _, ends = self._epochs(epoch)
        window = int(np.searchsorted(ends, inside, side="right"))
        first = int(ends[window - 1]) if window else 0
        return int(self._windows(epoch, window)[inside - first])

    def _epoch(self, epoch: int) -> tuple[np.ndarray, np.ndarray]:
        """(order of the shards, end of each window in samples)."""
        order = self._streams.permutation(Purpose.SHARD_ORDER, len(self._shards), epoch, self._stream)
        ends = np.cumsum(self._counts[order])
        last = np.arange(self._window_shards, len(order) + self._window_shards, self._window_shards)
        return order, ends[np.minimum(last, len(order)) - 1]

    def _window(self, epoch: int, window: int) -> np.ndarray:
        order, _ = self._epochs(epoch)
        shards = order[window * self._window_shards : (window + 1) * self._window_shards]
        samples = self.members(self._shards[shards].tolist())
        place = (epoch << 24) + window
        return samples[self._streams.permutation(Purpose.SAMPLE_ORDER, len(samples), place, self._stream)]


class MixedOrder:
    """Endless stream that takes from several in proportion to their weights, evenly spread, so within every batch."""

    def __init__(self, orders: Sequence[EpochOrder], weights: Sequence[float]) -> None:
        self._orders = list(orders)
        self._seats = _apportion(np.divide(weights, sum(weights)), MAX_CYCLE)
        turns = np.concatenate([np.arange(seats) for seats in self._seats])
        owners = np.repeat(np.arange(len(orders)), self._seats)
        by_time = np.argsort((turns + 0.5) / self._seats[owners], kind="stable")
        self._owners, self._turns = owners[by_time], turns[by_time]

    @property
    def samples(self) -> np.ndarray:
        """All samples."""
        return np.concatenate([order.samples for order in self._orders])

    def spread(self, count: int) -> np.ndarray:
        """Return about `count` samples, as many of each order."""
        return np.concatenate([order.spread(-(-count // len(self._orders))) for order in self._orders])

    def __len__(self) -> int:
        return sum(map(len, self._orders))

    def __getitem__(self, position: int) -> int:
        cycle, place = divmod(position, MAX_CYCLE)
        owner = self._owners[place]
        return self._orders[owner][int(cycle * self._seats[owner] + self._turns[place])]

    def taken(self, positions: int) -> list[int]:
        """How many of the first `positions` come from each of the orders."""
        cycles, rest = divmod(positions, MAX_CYCLE)
        return list((cycles * self._seats + np.bincount(self._owners[:rest], minlength=len(self._seats))).tolist())


@dataclass(frozen=True)
class Batch:
    """One global batch: `bucket` says which shape it has; samples and ordinals are int64, one for each place, (GB,)."""

    step: int
    bucket: int
    samples: np.ndarray
    ordinals: np.ndarray


class BatchPlan:
    """Step -> global batch, over buckets with weights (their sizes, unless images and videos are mixed by share)."""

    def __init__(
        self,
        orders: Sequence[EpochOrder | MixedOrder],
        global_batch: int,
        streams: Streams,
        weights: Sequence[float] | None = None,
        *,
        shortest_cycle: int = 1,
    ) -> None:
        if global_batch < 1:
            raise ValueError(f"global batch {global_batch}: at least 1 is needed")
        self.orders, self.global_batch, self._streams = list(orders), global_batch, streams
        share = np.asarray(weights if weights is not None else [len(o) for o in self.orders], dtype=np.float64)
        share = share / share.sum()
        total = sum(len(o) for o in self.orders)
        cycle = min(MAX_CYCLE, max(shortest_cycle, total // global_batch, int(np.ceil(1 / share.min()))))
        self._cycle = np.repeat(np.arange(len(share)), _apportion(share, cycle)) if len(share) > 1 else np.zeros(1, int)
        self._cycles = lru_cache(maxsize=2)(self._permuted)

    def __getitem__(self, step: int) -> Batch:
        bucket = self.bucket_of(step)
        first = self.batches_before(step)[bucket] * self.global_batch
        samples = [self.orders[bucket][first + i] for i in range(self.global_batch)]
        ordinals = step * self.global_batch + np.arange(self.global_batch, dtype=np.int64)
        return Batch(step, bucket, np.asarray(samples, dtype=np.int64), ordinals)

    def bucket_of(self, step: int) -> int:
        """Which bucket a step draws from."""
        cycle, place = divmod(step, len(self._cycle))
        return int(self._cycles(cycle)[place])

    def batches_before(self, step: int) -> list[int]:
        """How many batches each bucket has given before a step."""
        cycle, place = divmod(step, len(self._cycle))
        begun = np.bincount(self._cycles(cycle)[:place], minlength=len(self.orders))
        return list((cycle * np.bincount(self._cycle) + begun).tolist())

    def _permuted(self, cycle: int) -> np.ndarray:
        if len(self.orders) == 1:
            return self._cycle
        return self._cycle[self._streams.permutation(Purpose.BUCKET_ORDER, len(self._cycle), cycle)]


def _apportion(share: np.ndarray, seats: int) -> np.ndarray:
    """Whole numbers that add up to `seats`, in proportion (largest remainder), at least one each."""
    exact = share * seats
    counts = np.maximum(1, np.floor(exact).astype(np.int64))
    while counts.sum() < seats:
        counts[np.argmax(exact - counts)] += 1
    while counts.sum() > seats:
        counts[np.argmax(np.where(counts > 1, counts - exact, -np.inf))] -= 1
    return counts


def micro_batches(global_batch: int, micro_batch: int, rank: int, world: int) -> list[np.ndarray]:
    """The places of the global batch that a rank works on, one array per micro-step.

    Micro-batch j of the global batch goes to rank j mod world: reducing after every micro-step in rank order is then
    the same as adding all micro-batches in order on one rank (step/sharding.py).

    Every rank gets as many micro-batches, all of one size, as FSDP2 and the compiler need. Where the batch does not
    divide, the last places lie beyond it: they are padding, which repeats samples and has no weight in the loss.
    A rank's part, `ceil(global_batch / world)`, split evenly into micro-batches has the least padding.
    """
    steps = -(-global_batch // (micro_batch * world))
    return [np.arange(micro_batch) + (i * world + rank) * micro_batch for i in range(steps)]
