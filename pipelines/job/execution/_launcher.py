"""The calls to Ray that start and end a job's actors, and reserve its GPUs."""

import queue
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future
from functools import partial
from itertools import count
from typing import Any

import ray
from ray.exceptions import RayError

from curation.cluster.view import pinned_to
from pipelines.job.execution._actors import Actor, ActorPool, HeldGpu, now
from workers.on_ray import BatchWorker, CardHolder, Reserved, Worker
from workers.tasks import avoiding


class Launcher:
    """It decides nothing.

    Args:
        started, ended: are told of each actor that is added or removed.

    Attributes:
        answers: what is to be done on the executor's thread.
        has_changed: an actor has ended, or a GPU has come or gone, since this was last cleared.
    """

    def __init__(self, started: Callable[[Actor], None], ended: Callable[[Actor], None]) -> None:
        self.answers: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self.has_changed = True
        self._started, self._ended = started, ended
        quiet = ray.remote(enable_task_events=False)  # or the driver reports every step to the GCS
        self._worker, self._batch_worker, self._holder = quiet(Worker), quiet(BatchWorker), quiet(CardHolder)
        self._gpus: set[HeldGpu] = set()
        self._indices = count()

    def when_done(self, answer: Any, then: Callable[["Future[Any]"], None]) -> None:
        """Have the executor's thread call this with Ray's answer. `ray.wait` would cost time for every actor."""
        answer.future().add_done_callback(lambda done: self.answers.put(partial(then, done)))

    def add(
        self, pool: ActorPool, cpus: float, node: str | None, gpu: HeldGpu | None = None, avoid: Collection[str] = ()
    ) -> None:
        """Start an actor that reserves so many CPUs, on this node or on any that Ray finds."""
        stage = pool.stage
        options = {"num_cpus": cpus, "num_gpus": 0 if gpu else stage.pool.gpus}
        options |= avoiding(avoid) if node is None else pinned_to(node)
        if stage.takes_batches:
            calls = max(2, stage.batches_held)
            handle = self._batch_worker.options(**options, max_concurrency=calls).remote(stage.prefetch_threads)
        else:
            handle = self._worker.options(**options).remote()
        actor = Actor(pool, handle, cpus, gpu, node)
        pool.actors.add(actor)
        if gpu is not None:
            gpu.actors.append(actor)
        self._started(actor)

    def remove(self, actor: Actor) -> None:
        """End an actor now. What it was working on starts again."""
        ray.kill(actor.handle)
        self._ended(actor)
        for actors in (actor.pool.actors, actor.pool.ready, actor.pool.paused, actor.gpu.actors if actor.gpu else []):
            if actor in actors:
                actors.remove(actor)
        self.has_changed = True

    def hold_gpu(self, fraction: float, avoid: Collection[str], *, spread: bool) -> HeldGpu:
        """Ask Ray for a GPU. `spread`: over the nodes, so that each coordinator gets GPUs of every kind."""
        options = {"scheduling_strategy": "SPREAD" if spread else "DEFAULT"} | avoiding(avoid)
        handle = self._holder.options(num_cpus=0, num_gpus=fraction, **options).remote()
        gpu = HeldGpu(handle, fraction, next(self._indices), frozenset(avoid))
        self._gpus.add(gpu)
        self.when_done(handle.describe.remote(), partial(self._answered, gpu))
        return gpu

    def release(self, gpu: HeldGpu) -> None:
        """Give a GPU back, or withdraw the request for it. Its `handle` becomes None."""
        for actor in list(gpu.actors):
            self.remove(actor)
        self._gpus.remove(gpu)
        ray.kill(gpu.handle)
        gpu.handle = None

    def move_to_cpus(self, pool: ActorPool) -> None:
        """Run a stage without GPUs from now on."""
        assert pool.stage.on_cpus is not None
        pool.stage = pool.stage.on_cpus
        pool.arguments, pool.waiting.batch = ray.put(pool.stage.arguments), pool.stage.batch
        self.has_changed = True

    def close(self, pools: Sequence[ActorPool]) -> None:
        """End all actors. A second call must not reach Ray, which may have ended."""
        for pool in pools:
            while pool.actors:
                ray.kill(pool.actors.pop().handle)
        while self._gpus:
            ray.kill(self._gpus.pop().handle)

    def _answered(self, gpu: HeldGpu, answer: "Future[Reserved]") -> None:
        if gpu not in self._gpus:
            return
        self.has_changed = True
        try:
            gpu.reserved, gpu.used_at = answer.result(), now()
        except RayError:  # it is lost
            self.release(gpu)
        else:
            self.when_done(gpu.handle.hold.remote(), partial(self._answered, gpu))
