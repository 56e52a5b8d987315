"""Some of a dataset's clips, by their places. Each kind can be narrowed to the rows of one part."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np

_BLOCK_BYTES = 1 << 16  # bits that are unpacked at once


class ClipSet:
    """Some of a dataset's clips, by their places: one bit for each clip. A task gets the bits of its part."""

    def __init__(self, clips: int, bits: np.ndarray | None = None) -> None:
        self.clips = clips
        self.bits = np.zeros(-(-clips // 8), np.uint8) if bits is None else bits

    @classmethod
    def of(cls, where: np.ndarray) -> ClipSet:
        """From bool (clips,)."""
        return cls(len(where), np.packbits(where))

    @classmethod
    def everything(cls, clips: int) -> ClipSet:
        """All of so many clips."""
        return ~cls(clips)

    @classmethod
    def any_of(cls, clips: int, sets: Iterable[ClipSet]) -> ClipSet:
        """The union of these sets, which may be none."""
        made = cls(clips)
        for each in sets:
            made.bits |= each.bits
        return made

    @classmethod
    def at(cls, clips: int, places: Iterable[np.ndarray]) -> ClipSet:
        """From places, given an array at a time."""
        made = cls(clips)
        for some in places:
            np.bitwise_or.at(made.bits, some >> 3, (128 >> (some & 7)).astype(np.uint8))
        return made

    @classmethod
    def joined(cls, starts: Sequence[int], bits: Iterable[np.ndarray]) -> ClipSet:
        """From the `bits` of each part. `starts`: as `Snapshot.part_starts`."""
        made = cls(starts[-1])
        for start, some in zip(starts[:-1], bits, strict=True):
            shifted = np.packbits(np.concatenate([np.zeros(start % 8, np.uint8), np.unpackbits(some)]))
            target = made.bits[start // 8 :][: len(shifted)]
            target |= shifted[: len(target)]
        return made

    def of_part(self, rows: slice) -> ClipSet:
        """The clips among these rows, by their places in them."""
        around = np.unpackbits(self.bits[rows.start // 8 : -(-rows.stop // 8)])
        return ClipSet.of(around[rows.start % 8 :][: rows.stop - rows.start])

    @cached_property
    def where(self) -> np.ndarray:
        """bool (clips,). For a part: it takes a byte for each clip."""
        return np.unpackbits(self.bits, count=self.clips).view(bool)

    def places(self, start: int = 0, stop: int | None = None) -> np.ndarray:
        """Return the ascending places of its clips from the `start`-th up to the `stop`-th, by default of all."""
        found, passed = [np.empty(0, np.int64)], 0
        for first in range(0, len(self.bits), _BLOCK_BYTES):
            block = self.bits[first : first + _BLOCK_BYTES]
            count = int(np.bitwise_count(block).sum(dtype=np.int64))
            if passed + count > start:
                places = 8 * first + np.flatnonzero(np.unpackbits(block).view(bool))
                found.append(places[max(0, start - passed) : None if stop is None else max(0, stop - passed)])
            passed += count
            if stop is not None and passed >= stop:
                break
        return np.concatenate(found)

    def has(self, places: np.ndarray) -> np.ndarray:
        """Which of these places are in the set."""
        return np.asarray(self.bits[places >> 3] & (128 >> (places & 7)) != 0)

    def __call__(self, places: np.ndarray) -> np.ndarray:
        """`has`, faster for all places of a part."""
        return np.asarray(self.where[places])

    def __len__(self) -> int:
        return int(np.bitwise_count(self.bits).sum(dtype=np.int64))

    def __contains__(self, place: int) -> bool:
        return bool(self.has(np.asarray(place)))

    def __bool__(self) -> bool:
        return bool(self.bits.any())

    def __invert__(self) -> ClipSet:
        bits = ~self.bits
        if unused := -self.clips % 8:
            bits[-1] &= 0xFF << unused & 0xFF
        return ClipSet(self.clips, bits)

    def __and__(self, other: ClipSet) -> ClipSet:
        return ClipSet(self.clips, self.bits & other.bits)

    def __or__(self, other: ClipSet) -> ClipSet:
        return ClipSet(self.clips, self.bits | other.bits)

    def __sub__(self, other: ClipSet) -> ClipSet:
        return ClipSet(self.clips, self.bits & ~other.bits)

    def is_same(self, other: ClipSet) -> bool:
        """Whether both have the same places."""
        return bool(np.array_equal(self.bits, other.bits))

    def __reduce__(self) -> tuple[Any, ...]:
        return ClipSet, (self.clips, self.bits)


@dataclass(frozen=True)
class Spaced:
    """Evenly spaced clips: the one at `first`, and every `stride`-th after it."""

    stride: int
    first: int = 0

    @classmethod
    def up_to(cls, most: int, clips: int) -> Spaced:
        """The stride is a power of two, so that a dataset that grows keeps its sample until it has doubled."""
        return cls(1 << (max(clips - 1, 0) // most).bit_length())

    def of_part(self, rows: slice) -> Spaced:
        """The same clips, by their places in these rows."""
        return Spaced(self.stride, (self.first - rows.start) % self.stride)
