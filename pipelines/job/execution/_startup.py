"""Take a new actor from its process's start to its loaded models, and deal with one that does not get there."""

import math
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any

from ray.exceptions import RayError

from curation.cluster import view
from curation.cluster.health_record import Fault
from curation.storage.attempts import Attempt
from pipelines.job.execution._actors import Actor, ActorPool, now
from pipelines.job.execution._launcher import Launcher
from pipelines.job.execution.health import Health
from workers.node_check import MissingWeights

_STARTS = 3  # per actor, before a node on which a stage's actors die while they start is set aside
_FULL_S = 300.0  # for which a stage does not grow after a further actor could not load
_LEAST_START_S = 0.5


class Startup:
    """`ready` is told of each actor that can take work."""

    def __init__(
        self,
        pools: Sequence[ActorPool],
        launcher: Launcher,
        health: Health,
        ready: Callable[[Actor], None],
        warn: Callable[[str], None],
    ) -> None:
        self._pools, self._launcher, self._health, self._ready, self._warn = pools, launcher, health, ready, warn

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

    def _take(self, actor: Actor, then: Callable[[Actor, Any], None], answer: "Future[Any]") -> None:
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
