"""A stage's object as a Ray actor, which the driver advances one step at a time."""

import math
import os
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Literal, NamedTuple

import pyarrow as pa
import ray

from curation import gpu, watchdog
from curation.fetch.outages import work_for_a_job
from curation.scoring.prefetch import Prefetch
from curation.storage import attempts
from workers.child import why_not_started
from workers.node_check import missing_weights, unseen
from workers.wire import Size, _blocks, messages, size_of, with_host

_Step = tuple[tuple[list[Any], Size | Literal[False], bool], pa.Table | None]


class Scored(NamedTuple):
    """What a batch has become and what it has cost.

    Attributes:
        sizes: of its segments.
        cpu_s: CPU time, with that of preparing inputs.
        waited_s: how long the model waited for its inputs.
        tokens: those that chat servers have written.
    """

    sizes: list[Size]
    cpu_s: float
    waited_s: float
    tokens: float = 0.0


class Worker:
    """Because a reader makes its next segment only when it is asked to, the driver controls back-pressure."""

    _counts_clips = _has_gpu = False
    _markers: Sequence[str] = ()
    _weights: Sequence[Any] = ()

    def configure(
        self,
        devices: str | None,
        counts_clips: bool,
        markers: Sequence[str] = (),
        weights: Sequence[Any] = (),
        attempt: attempts.Attempt | None = None,
    ) -> str:
        """Prepare for `load`, and return its node.

        Args:
            devices: the `CUDA_VISIBLE_DEVICES` of a `workers.on_ray.CardHolder` on this node, whose GPU it is to use.
            counts_clips: the next stage gathers batches, and so must know how many clips a segment has.
            markers: it works only while it sees these files, by which it recognises the job's dataset.
            weights: those of its models, which it downloads if its node lacks them.
            attempt: what it writes counts only until the driver revokes this.
        """
        work_for_a_job()
        if attempt is not None:
            attempts.begin(attempt)
        if devices is not None:
            os.environ["CUDA_VISIBLE_DEVICES"] = devices
        self._counts_clips, self._has_gpu = counts_clips, devices is not None
        self._markers, self._weights = markers, weights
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
            if problem := self._gpu_problem() or missing_weights(self._weights):
                return problem
            self._work = kind(*arguments)
        except Exception as error:  # a model that cannot be loaded
            return why_not_started(error)
        self._scored = tuple(getattr(self._work, "models", ()))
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
            # A folder that is unmounted meanwhile must neither be created anew, nor pass for having taken a segment.
            if not (problem := unseen(self._markers)):
                result = self._step(block)
                if not (problem := unseen(self._markers)):
                    return result
        return ([("abort", "", {"message": problem})], False, True), None

    def _step(self, block: pa.Table | None) -> _Step:
        if block is not None:
            found = self._work(block)
            self._single = isinstance(found, pa.Table)
            self._parts: Iterator[pa.Table] = iter(_blocks(found))
        said: list[Any] = []
        for part in self._parts:
            ((kind, uri, note, clips),) = messages(part)
            if clips is not None:
                size = self._size(clips) if self._counts_clips or self._scored else Size(1, clips.size)
                return (said, size, self._single), self._signed(part, size)
            said.append((kind, uri, note))
            if kind == "progress" and not self._single:
                return (said, False, False), None
        return (said, False, True), None

    def _size(self, clips: pa.Buffer) -> Size:
        """After a CUDA fault every later call of the process fails, so it ends, and the driver starts another."""
        size = size_of(clips, self._scored)
        if size.failure and self._gpu_problem():
            os._exit(1)
        return size

    def _signed(self, block: pa.Table, size: Size) -> pa.Table:
        """Where there are several nodes, a score's failure is stored with its host."""
        if size.failure and len(ray.nodes()) > 1:
            return with_host(block, self._scored, socket.gethostname())
        return block

    def _gpu_problem(self) -> str | None:
        return gpu.device_problem(0) if self._has_gpu else None


class BatchWorker(Worker):
    """The worker of a `workers.scoring.ScorerActor` that takes several segments at once.

    Ray runs several calls of `score` at a time: the others are fetched, prepared or packed while the model has one. The
    model stays on one thread, because settings such as torch's `set_grad_enabled` belong to a thread.
    """

    def __init__(self, prefetch_threads: int) -> None:
        self._model_thread = ThreadPoolExecutor(1, "model")
        self._prefetch = Prefetch(prefetch_threads) if prefetch_threads else None
        self._waited_s = 0.0  # as far as it has been reported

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
        costs = self._model_thread.submit(self._score, batch).result()
        answers = self._work.pack(batch)
        sizes = [self._size(answer["clips"][0].as_buffer()) for answer in answers]
        return Scored(sizes, *costs), *map(self._signed, answers, sizes)

    def _score(self, batch: Any) -> tuple[float, float, float]:
        tokens = self._work.tokens
        with watchdog.step():  # the model waits for its inputs in here, so a decoder that hangs is noticed too
            cpu_s = self._work.score(batch)
        before_s, self._waited_s = self._waited_s, self._prefetch.waited_s if self._prefetch else 0.0
        return cpu_s, self._waited_s - before_s, self._work.tokens - tokens


# ----------------------------------------------------------------------------------------------------------------------
# The Ray actor that reserves a GPU, so that the job can choose which models share it.
#
# Ray packs fractions of GPUs by its own rules, and knows nothing of their memory. So one actor holds the whole GPU, and
# the models' actors go to its node with its `CUDA_VISIBLE_DEVICES`.

_FREE = 0.9  # of a GPU's memory, above which nobody else uses it
_SETTLE_S = 2.0


class Reserved(NamedTuple):
    """A GPU as its node knows it. Its memory is infinite where the NVIDIA driver does not tell."""

    node: str
    devices: str
    memory_gb: float


class CardHolder:
    """It does no work."""

    def describe(self) -> Reserved:
        """The GPU that Ray has given it, with the memory that is free: a chat server may have the rest."""
        node = str(ray.get_runtime_context().get_node_id())
        before_gb, free_gb = 0.0, _free_gb()
        while (
            before_gb < free_gb < _FREE * min(gpu.memory_bytes(), default=0) / 1e9
        ):  # another job's actors may be ending
            time.sleep(_SETTLE_S)
            before_gb, free_gb = free_gb, _free_gb()
        return Reserved(node, os.environ.get("CUDA_VISIBLE_DEVICES", ""), free_gb)

    def hold(self) -> None:
        """Never returns, so that the call fails when the actor or its node is lost."""
        threading.Event().wait()


def _free_gb() -> float:
    return min(gpu.memory_bytes(free=True), default=math.inf) / 1e9
