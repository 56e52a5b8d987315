"""The queue before a stage on Ray, from which batches are gathered across videos."""

import math
from collections import deque
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any

from curation.cluster.health import Failure
from pipelines.job.execution.executor import BATCH_BYTES
from workers.wire import Size

_MOST_CALLS = 4  # of the scorer for one batch, where large segments fill no fewer calls well
_WELL_FILLED = 0.9


@dataclass(eq=False)
class Block:
    """The input of one step: a source or a segment.

    Attributes:
        value: a table, or a reference to one in the object store of `node`.
        since: when it began to wait.
        alone: a worker has died with it, so it gets a worker to itself.
        failures: its attempts in this stage so far.
        doubt: a failure in one of the segments that a reader has made of it.
        address: of a source that a reader can fetch ahead.
    """

    item: str
    value: Any
    size: Size = Size(1, 0)  # noqa: RUF009  # a tuple
    node: str | None = None
    since: float = 0.0
    alone: bool = False
    failures: tuple[Failure, ...] = ()
    doubt: str | None = None
    address: str | None = None


class Queue:
    """Blocks in their order of arrival, for a stage whose scorer takes `batch` clips at once."""

    def __init__(self, batch: int) -> None:
        self.batch, self.clips, self._bytes = batch, 0, 0
        self._blocks: deque[Block] = deque()

    def __len__(self) -> int:
        return len(self._blocks)

    def __iter__(self) -> Iterator[Block]:
        return iter(self._blocks)

    def __contains__(self, block: object) -> bool:
        return block in self._blocks

    @property
    def first(self) -> Block:
        return self._blocks[0]

    def add(self, block: Block, *, in_front: bool = False) -> None:
        if in_front:
            self._blocks.appendleft(block)
        else:
            self._blocks.append(block)
        self._count(block, 1)

    def remove(self, block: Block) -> None:
        self._blocks.remove(block)
        self._count(block, -1)

    def has_batch(self) -> bool:
        """Whether waiting would not make the next batch any larger."""
        return self._holds(1) or (len(self) > 0 and self.first.alone)

    def is_full(self, blocks: int, batches: int) -> bool:
        """Whether it holds both so many blocks and so many batches."""
        return len(self) >= blocks and self._holds(batches)

    def take(self, most_clips: float = math.inf) -> list[Block]:
        """The next batch: the first blocks, as many as fill the scorer's calls best."""
        blocks = [self._blocks.popleft() for _ in range(self._length(min(self.batch, most_clips)))]
        for block in blocks:
            self._count(block, -1)
        return blocks

    def take_of_nodes(self, nodes: Collection[str]) -> list[Block]:
        """Remove the blocks that these nodes held."""
        lost = [block for block in self._blocks if block.node in nodes]
        self._blocks = deque(block for block in self._blocks if block.node not in nodes)
        for block in lost:
            self._count(block, -1)
        return lost

    def _holds(self, batches: int) -> bool:
        if self.batch == 1:
            return len(self) > 0
        # Segments whose clips a gate has stopped fill no batch, and must not pile up.
        has_many = len(self) >= batches * self.batch * _MOST_CALLS
        return self.clips >= batches * self.batch or self._bytes >= batches * BATCH_BYTES or has_many

    def _length(self, batch: float) -> int:
        if self.batch == 1 or self.first.alone:
            return 1
        best, best_fill, clips, size = 1, 0.0, 0, 0
        for length, block in enumerate(islice(self._blocks, self.batch * _MOST_CALLS), 1):
            clips, size = clips + block.size.clips, size + block.size.bytes
            if length > 1 and (block.alone or size > BATCH_BYTES or clips > _MOST_CALLS * batch):
                break
            fill = clips / places_for(clips, batch) if clips else 0.0
            if fill >= best_fill:
                best, best_fill = length, fill
            if clips >= batch and best_fill >= _WELL_FILLED:
                break
        return best

    def _count(self, block: Block, sign: int) -> None:
        self.clips += sign * block.size.clips
        self._bytes += sign * block.size.bytes


def places_for(clips: int, batch: float) -> float:
    """How many clips the calls that score so many could have taken."""
    return batch * math.ceil(clips / batch)
