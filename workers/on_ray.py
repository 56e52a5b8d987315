"""A stage's object as a Ray actor, which the driver advances one step at a time."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Literal, NamedTuple

import pyarrow as pa
import ray

from curation.scoring.prefetch import Prefetch
from workers import watchdog
from workers.child import why_not_started
from workers.wire import Size, _blocks, messages, size_of

_Step = tuple[tuple[list[Any], Size | Literal[False], bool], pa.Table | None]


class Scored(NamedTuple):
    """What a batch has become and what it has cost.

    Attributes:
        sizes: of its segments.
        cpu_s: CPU time, with that of preparing inputs.
        waited_s: how long the model waited for its inputs.
    """

    sizes: list[Size]
    cpu_s: float
    waited_s: float


class Worker:
    """Because a reader makes its next segment only when it is asked to, the driver controls back-pressure."""

    _counts_clips = False

    def configure(self, devices: str | None, counts_clips: bool) -> str:
        """Prepare for `load`, and return its node.

        Args:
            devices: the `CUDA_VISIBLE_DEVICES` of a `workers.card.CardHolder` on this node, whose GPU it is to use.
            counts_clips: the next stage gathers batches, and so must know how many clips a segment has.
        """
        if devices is not None:
            os.environ["CUDA_VISIBLE_DEVICES"] = devices
        self._counts_clips = counts_clips
        return self.node()

    def node(self) -> str:
        """Where it runs. An answer also shows that it is placed and alive."""
        return str(ray.get_runtime_context().get_node_id())

    def memory(self) -> int:
        """Bytes that another such actor would take: without libraries, mapped weights and the object store."""
        import psutil  # Ray brings it

        here, total = psutil.Process(), 0
        for process in (here, *here.children(recursive=True)):
            with suppress(psutil.Error):
                held = process.memory_info()
                total += held.rss - getattr(held, "shared", 0)
        return total

    def load(
        self, kind: type, arguments: tuple[Any, ...], limits: watchdog.Limits | None = None, name: str = ""
    ) -> str | None:
        """Create the stage's object, and with `limits` a watchdog of this name. Returns why that is not possible."""
        try:
            self._work = kind(*arguments)
        except Exception as error:  # a model that cannot be loaded
            return why_not_started(error)
        if limits is not None:
            watchdog.start(limits, name)
        return None

    @ray.method(num_returns=2)
    def step(self, block: pa.Table | None) -> _Step:
        """Begin with a block, or continue with the last one, up to the next segment or word of progress.

        Returns:
            Two objects, so that clips never pass through the driver: (the messages without clips, the size of
            the segment or False, whether the block is finished), and the segment.
        """
        with watchdog.step():
            return self._step(block)

    def _step(self, block: pa.Table | None) -> _Step:
        if block is not None:
            found = self._work(block)
            self._single = isinstance(found, pa.Table)
            self._parts: Iterator[pa.Table] = iter(_blocks(found))
        said: list[Any] = []
        for part in self._parts:
            ((kind, uri, note, clips),) = messages(part)
            if clips is not None:
                size = size_of(clips) if self._counts_clips else Size(1, clips.size)
                return (said, size, self._single), part
            said.append((kind, uri, note))
            if kind == "progress" and not self._single:
                return (said, False, False), None
        return (said, False, True), None


class BatchWorker(Worker):
    """The worker of a `workers.scoring.ScorerActor` that takes several segments at once.

    Ray may run two calls of `score` at a time: one is fetched, prepared or packed while the model has the other. The
    model stays on one thread, because settings such as torch's `set_grad_enabled` belong to a thread.
    """

    def __init__(self, prefetch_threads: int) -> None:
        self._model_thread = ThreadPoolExecutor(1, "model")
        self._prefetch = Prefetch(prefetch_threads) if prefetch_threads else None

    def load(
        self, kind: type, arguments: tuple[Any, ...], limits: watchdog.Limits | None = None, name: str = ""
    ) -> str | None:
        problem = self._model_thread.submit(super().load, kind, arguments, limits, name).result()
        if problem is None and self._prefetch is not None:
            self._work.prefetch_with(self._prefetch)
        return problem

    def score(self, *blocks: pa.Table) -> tuple[Scored | pa.Table, ...]:
        """Score the segments together. Returns a `Scored` and then each segment, as objects of their own."""
        batch = self._work.unpack(pa.concat_tables(blocks))
        cpu_s, waited_s = self._model_thread.submit(self._score, batch).result()
        answers = self._work.pack(batch)
        sizes = [size_of(answer["clips"][0].as_buffer()) for answer in answers]
        return Scored(sizes, cpu_s, waited_s), *answers

    def _score(self, batch: Any) -> tuple[float, float]:
        before_s = self._waited_s()
        with watchdog.step():  # the model waits for its inputs in here, so a decoder that hangs is noticed too
            cpu_s = self._work.score(batch)
        return cpu_s, self._waited_s() - before_s

    def _waited_s(self) -> float:
        return self._prefetch.waited_s if self._prefetch else 0.0
