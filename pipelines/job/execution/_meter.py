"""Read a running executor's counts as a `Usage`."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from pipelines.job.execution._actors import ActorPool, now
from pipelines.job.execution._balancer import Balancer
from pipelines.report.usage import NodeUsage, SizedBy, StageUsage, Usage

_ID_DIGITS = 6  # of a node's ID, which tells nodes of one host name apart


class Meter:
    """Adds up the time for which actors and GPUs were there.

    Attributes:
        names: the nodes' host names, by their IDs.
    """

    def __init__(self, pools: Sequence[ActorPool], balancer: Balancer) -> None:
        self._pools, self._balancer = pools, balancer
        self.names: dict[str, str] = {}
        self._read_at, self._gpu_s = now(), 0.0

    def read(self) -> Usage:
        passed_s, self._read_at = now() - self._read_at, now()
        gpus = self._balancer.cards.present(self._balancer.resources)
        gpus += sum(_gpus(pool) for pool in self._pools if not pool.is_on_cards)
        self._gpu_s += passed_s * gpus
        for pool in self._pools:
            for actor in pool.actors:
                actor.count_work()
            pool.totals.actor_s += passed_s * sum(actor.is_loaded for actor in pool.actors)
        cpus = min(self._balancer.cpus, self._balancer.resources.get("CPU", 0.0))
        return Usage([_stage(pool) for pool in self._pools], self._nodes(), cpus, gpus, self._gpu_s)

    def _nodes(self) -> list[NodeUsage]:
        nodes: dict[str, NodeUsage] = {}
        for pool in self._pools:
            for node, actors in Counter(str(actor.node) for actor in pool.placed).items():
                name = f"{self.names.get(node, 'node')} ({node[:_ID_DIGITS]})"
                nodes.setdefault(node, NodeUsage(name)).actors[pool.stage.name] = actors
        for card in self._balancer.cards.there:
            if card.actors and card.reserved and card.reserved.node in nodes:
                nodes[card.reserved.node].gpus[card.reserved.devices] = [each.pool.stage.name for each in card.actors]
        return list(nodes.values())


def _stage(pool: ActorPool) -> StageUsage:
    stage = pool.stage
    sized_by: SizedBy = "spec"
    if stage.balanced:
        sized_by = "gpus" if pool.is_on_cards else "cpus"
    elif stage.prefetch_threads and not (pool.is_on_cards or stage.pool.gpus):
        sized_by = "server"
    totals = replace(pool.totals)
    if not stage.takes_batches:  # such actors report no CPU time, and compute all the time that they work
        totals.cpu_s = totals.busy_s * stage.pool.cpus
    return StageUsage(stage.name, stage.key, sized_by, len(pool.placed), _gpus(pool), len(pool.waiting), totals)


def _gpus(pool: ActorPool) -> float:
    """A card counts for each of its actors in equal parts."""
    placed = pool.placed
    return sum(each.card.fraction / len(each.card.actors) if each.card else pool.stage.pool.gpus for each in placed)
