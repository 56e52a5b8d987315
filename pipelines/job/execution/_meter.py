"""Read a running executor's counts as a `Usage`."""

from collections import Counter
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from functools import partial

from ray.exceptions import RayError

from curation import watchdog
from curation.cluster import view
from curation.cluster.health import Health
from curation.url_secrets import without_secrets
from pipelines.job.execution._actors import Actor, ActorPool, now
from pipelines.job.execution._reconciler import Reconciler
from pipelines.report.usage import MOST_STALLS, STALLED_S, NodeUsage, SizedBy, StageUsage, Stall, Usage

_ID_DIGITS = 6  # of a node's ID, which tells nodes of one host name apart


class Meter:
    """Adds up the time for which actors and GPUs were there."""

    def __init__(self, pools: Sequence[ActorPool], reconciler: Reconciler, health: Health) -> None:
        self._pools, self._reconciler, self._health = pools, reconciler, health
        self._read_at, self._gpu_s = now(), 0.0
        self._stalls: dict[tuple[Actor, float], Stall] = {}

    def read(self) -> Usage:
        passed_s, self._read_at = now() - self._read_at, now()
        gpus = self._reconciler.gpus.present() + sum(_gpus(pool) for pool in self._pools if not pool.is_on_gpus)
        self._gpu_s += passed_s * gpus
        for pool in self._pools:
            for actor in pool.actors:
                actor.count_work()
            pool.totals.actor_s += passed_s * sum(actor.is_loaded for actor in pool.actors)
            pool.totals.wall_s += passed_s * pool.loaded
        stages = [_stage(pool) for pool in self._pools]
        stalls = [replace(stall, seconds=now() - since) for (_, since), stall in self._stalls.items()]
        return Usage(stages, self._nodes(), self._reconciler.cpus, gpus, self._gpu_s, stalls)

    def find_stalls(self) -> None:
        """Note the actors that have made no progress for the longest time, and ask their nodes for their stacks."""
        working = [actor for pool in self._pools for actor in pool.actors if actor.batches and actor.working_since]
        stalled = sorted(
            (each for each in working if now() - each.answered_at > STALLED_S), key=lambda each: each.answered_at
        )
        keys = [(actor, actor.answered_at) for actor in stalled[:MOST_STALLS]]
        self._stalls = {key: self._stalls.get(key) or self._stall_of(key[0]) for key in keys}

    def _stall_of(self, actor: Actor) -> Stall:
        host = self._health.hosts.get(str(actor.node), "")
        stall = Stall(without_secrets(actor.batches[0][0].item), actor.pool.stage.name, host)
        view.ask_node(str(actor.node), watchdog.stack, actor.name).future().add_done_callback(
            partial(_note_stack, stall)
        )
        return stall

    def _nodes(self) -> list[NodeUsage]:
        nodes = {}
        for node, host in self._health.hosts.items():
            problems = list(map(without_secrets, self._health.problems_of(node))) if node in self._health.nodes else []
            nodes[node] = NodeUsage(f"{host} ({node[:_ID_DIGITS]})", {}, {}, self._health.failures[node], problems)
        for pool in self._pools:
            for node, actors in Counter(str(actor.node) for actor in pool.placed).items():
                if node in nodes:
                    nodes[node].actors[pool.stage.name] = actors
        for gpu in self._reconciler.gpus.held:
            if gpu.actors and gpu.reserved and gpu.reserved.node in nodes:
                nodes[gpu.reserved.node].gpus[gpu.reserved.devices] = [each.pool.stage.name for each in gpu.actors]
        return [node for node in nodes.values() if node.actors or node.failures or node.set_aside]


def _note_stack(stall: Stall, answer: Future[str]) -> None:
    with suppress(RayError):
        stall.stack = answer.result()


def _stage(pool: ActorPool) -> StageUsage:
    stage = pool.stage
    sized_by: SizedBy = "spec"
    if stage.balanced:
        sized_by = "gpus" if pool.is_on_gpus else "cpus"
    elif stage.prefetch_threads and not stage.uses_gpus:
        sized_by = "server"
    totals = replace(pool.totals)
    if not stage.takes_batches:  # such actors report no CPU time, and compute all the time that they work
        totals.cpu_s = totals.busy_s * stage.pool.cpus
    return StageUsage(stage.name, stage.key, sized_by, len(pool.placed), _gpus(pool), len(pool.waiting), totals)


def _gpus(pool: ActorPool) -> float:
    """A GPU counts for each of its actors in equal parts."""
    return sum(each.gpu.fraction / len(each.gpu.actors) for each in pool.placed if each.gpu)
