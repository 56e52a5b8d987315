"""Start and end a job's actors."""

import math
import queue
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future
from functools import partial
from itertools import count
from typing import Any

import ray
from ray.exceptions import RayError

from curation.cluster import view
from curation.cluster.health import Health
from curation.cluster.health_record import Fault
from curation.cluster.view import pinned_to
from curation.storage.attempts import Attempt
from pipelines.job.execution._actors import Actor, ActorPool, HeldGpu, now
from workers.node_check import MissingWeights
from workers.on_ray import BatchWorker, CardHolder, Reserved, Worker
from workers.tasks import avoiding

# ----------------------------------------------------------------------------------------------------------------------
# The calls to Ray that start and end a job's actors, and reserve its GPUs.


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

    def when_done(self, answer: Any, then: Callable[[Future[Any]], None]) -> None:
        """Have the executor's thread call this with Ray's answer. `ray.wait` would cost time for every actor."""
        answer.future().add_done_callback(lambda done: self.answers.put(partial(then, done)))

    def add(
        self, pool: ActorPool, cpus: float, node: str | None, gpu: HeldGpu | None = None, avoid: Collection[str] = ()
    ) -> None:
        """Start an actor that reserves so many CPUs, on this node or on any that Ray finds."""
        stage = pool.stage
        options = {"num_cpus": cpus} | (avoiding(avoid) if node is None else pinned_to(node))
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

    def _answered(self, gpu: HeldGpu, answer: Future[Reserved]) -> None:
        if gpu not in self._gpus:
            return
        self.has_changed = True
        try:
            gpu.reserved, gpu.used_at = answer.result(), now()
        except RayError:  # it is lost
            self.release(gpu)
        else:
            self.when_done(gpu.handle.hold.remote(), partial(self._answered, gpu))


# ----------------------------------------------------------------------------------------------------------------------
# Take a new actor from its process's start to its loaded models, and deal with one that does not get there.

_STARTS = 3  # per actor, before a node on which a stage's actors die while they start is set aside
_FULL_S = 300.0  # for which a stage does not grow after a further actor could not load
_LEAST_START_S = 0.5


class Startup:
    """`ready` is told of each actor that can take work."""

    def __init__(
        self,
        launcher: Launcher,
        health: Health,
        ready: Callable[[Actor], None],
        warn: Callable[[str], None],
    ) -> None:
        self._launcher, self._health, self._ready, self._warn = launcher, health, ready, warn

    def begin(self, actor: Actor, markers: Sequence[str], attempt: Attempt | None) -> None:
        """Configure an actor that was just created. Only one that writes has an attempt, and must see the markers."""
        pool = actor.pool
        devices = actor.gpu.reserved.devices if actor.gpu and actor.gpu.reserved else None
        counts_clips = pool.following is not None and pool.following.stage.takes_batches
        markers = markers if attempt else ()
        answer = actor.handle.configure.remote(devices, counts_clips, markers, pool.stage.weights, attempt)
        self._launcher.when_done(answer, partial(self._take, actor, self._placed))

    def load(self, actor: Actor) -> None:
        """Have an actor load its models, if its process runs and its node has passed the check by now."""
        stage = actor.pool.stage
        is_due = actor.is_placed and not actor.is_loading and self._health.is_checked(str(actor.node))
        if is_due and not self._health.problem(actor.place, stage.name):
            actor.is_loading, actor.since = True, now()
            answer = actor.handle.load.remote(stage.actor, actor.pool.arguments, stage.limits, actor.name)
            self._launcher.when_done(answer, partial(self._take, actor, self._loaded))

    def _take(self, actor: Actor, then: Callable[[Actor, Any], None], answer: Future[Any]) -> None:
        if actor not in actor.pool.actors:
            return
        try:
            result = answer.result()
        except RayError as error:
            self._died(actor, error)
        else:
            then(actor, result)

    def _placed(self, actor: Actor, node: str) -> None:
        actor.node, actor.is_placed = node, True
        self.load(actor)

    def _loaded(self, actor: Actor, problem: str | None) -> None:
        pool = actor.pool
        if problem is not None:
            self._cannot_start(actor, problem)
            return
        actor.is_loaded, pool.loaded, pool.failed_starts[actor.place] = True, True, 0
        pool.start_s = min(pool.start_s or math.inf, now() - actor.since + _LEAST_START_S)  # a busy node's says little
        self._ready(actor)

    def _died(self, actor: Actor, error: RayError) -> None:
        pool, place = actor.pool, actor.place
        pool.failed_starts[place] += 1
        if pool.failed_starts[place] >= _STARTS * sum(other.place == place for other in pool.actors):
            pool.failed_starts[place], why = 0, str(error).strip().splitlines()[-1].strip()[:300]
            if any(node.id == actor.node and not node.is_draining for node in view.live_nodes()):
                self._cannot_start(actor, f"its workers end while they start; is it lost, or memory short? ({why})")
                return
        self._launcher.remove(actor)

    def _cannot_start(self, actor: Actor, problem: str) -> None:
        pool = actor.pool
        self._launcher.remove(actor)
        if any(other.is_loaded and other.place == actor.place for other in pool.actors):
            pool.full_until = now() + _FULL_S
            self._warn(f"{self._health.name(actor.place)} cannot load a further actor of {pool.stage.name}: {problem}")
        else:
            place = str(actor.node) if isinstance(problem, MissingWeights) else actor.place
            self._health.set_aside(place, pool.stage.name, str(problem), Fault.CANNOT_START)
