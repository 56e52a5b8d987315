"""Take what has failed to an actor in another place, and act on the result. `health` has the rules."""

import math
from collections.abc import Sequence

from curation.cluster.health import SLOW, Failure, Health
from pipelines.job.execution._actors import Actor, ActorPool, now
from pipelines.job.execution._gpu_pool import GpuPool
from pipelines.job.execution._queue import Block

_ARRIVAL_S = 60.0  # that a stage has to get an actor in another place
_ALONE_S = 600.0  # for which it then does without second opinions
_SLOW_AT_FIRST, _SLOW_AT_FIRST_S = 10.0, 60.0  # `SLOW` for a node that has finished nothing, since videos differ
_LEAST_ACTORS = 3  # that are all late tell as much as finished segments do
_LEAST_SEGMENTS = 1.5  # that tell a node's speed. They fade, so this is two


class Opinions:
    """The second opinions of one executor."""

    def __init__(self, pools: Sequence[ActorPool], health: Health, gpus: GpuPool) -> None:
        self._pools, self._health, self._gpus = pools, health, gpus
        self._hurried: set[str] = set()

    def is_final(self, actor: Actor, block: Block, reason: str, *, is_certain: bool = False) -> bool:
        """Note that a block has failed on an actor, and return whether that is to be stored."""
        actor.has_failed = True
        block.failures += (Failure(actor.pool.stage.name, actor.place, actor.name, reason, is_certain),)
        block.since = now()
        return self._health.is_final(block.failures, self.has_other_place(actor.pool, _tried(block)))

    def succeeded(self, actor: Actor, block: Block) -> list[Actor]:
        """Note that a block has succeeded on an actor. Returns those that had failed it and are to be restarted."""
        actor.has_failed = False
        self._health.succeeded(actor.place, actor.pool.stage.name)
        names = self._health.blame(block.failures, actor.place)
        return [each for each in actor.pool.actors if each.name in names] if names else []

    def has_other_place(self, pool: ActorPool, tried: frozenset[str]) -> bool:
        """Return whether a stage has, or could get, an actor beyond these places."""
        if _has_actor_beyond(pool, tried):
            return True
        if now() < pool.alone_until:
            return False
        if pool.is_on_gpus:
            return self._gpus.present() > sum(not self._gpus.problem(place) for place in tried)
        nodes = (node for node in self._health.nodes.values() if node.cpus and node.id not in tried)
        return any(not self._health.problem(node.id, pool.stage.name) for node in nodes)

    def take_for(self, actor: Actor) -> list[Block]:
        """Remove a batch of the doubted blocks that have not failed in this actor's place."""
        pool, blocks, clips = actor.pool, list[Block](), 0
        for block in pool.doubted:
            if actor.place not in _tried(block) and not (block.alone and (blocks or actor.batches)):
                blocks.append(block)
                clips += max(1, block.size.clips)
                if block.alone or clips >= pool.stage.batch:
                    break
        for block in blocks:
            pool.doubted.remove(block)
        return blocks

    def places_to_leave(self) -> dict[str, frozenset[str]]:
        """Return for each stage the places beyond which a block waits for an actor. One that waits in vain gives up."""
        found = {}
        for pool in self._pools:
            for block in list(pool.doubted):
                tried = _tried(block)
                is_late = not _has_actor_beyond(pool, tried) and now() - block.since > _ARRIVAL_S
                pool.alone_until = now() + _ALONE_S if is_late else pool.alone_until
                if not self.has_other_place(pool, tried):
                    pool.doubted.remove(block)
                    block.failures = ()
                    pool.waiting.add(block, in_front=True)
                elif pool.stage.name not in found or not _has_actor_beyond(pool, tried):
                    found[pool.stage.name] = tried
        return found

    def holding_up(self, pool: ActorPool) -> list[Actor]:
        """Return the actors on much slower nodes whose last work idle actors would do sooner, and set them aside."""
        slowness = {node: _slowness(pool, node) for node in {str(actor.node) for actor in pool.actors if actor.batches}}
        idle = [actor for actor in pool.ready if not actor.batches and _slowness(pool, str(actor.node)) < SLOW]
        slow = [actor for actor in pool.actors if actor.batches and slowness[str(actor.node)] >= SLOW]
        found = [actor for actor in slow if actor.batches[0][0].item not in self._hurried][: len(idle)]
        for actor in found:
            self._hurried.add(actor.batches[0][0].item)  # once only: it may be the video that is slow
            self._health.set_aside_as_slow(actor.place, pool.stage.name, slowness[str(actor.node)])
        return found


def _tried(block: Block) -> frozenset[str]:
    return frozenset(failure.place for failure in block.failures)


def _has_actor_beyond(pool: ActorPool, tried: frozenset[str]) -> bool:
    return any(actor.node and actor.place not in tried and not actor.is_leaving for actor in pool.actors)


def _slowness(pool: ActorPool, node: str) -> float:
    """Return how many times as long a node takes for a segment as the others do; 1 where that cannot be told."""
    own = pool.node_costs[node]
    segments = pool.cost.segments - own.segments
    usual_s = (pool.cost.seconds - own.seconds) / segments if segments >= _LEAST_SEGMENTS else math.inf
    if not 0 < usual_s < math.inf:
        return 1.0
    at_work = [now() - actor.answered_at for actor in pool.actors if actor.node == node and actor.working_since]
    if own.segments >= _LEAST_SEGMENTS:
        usual_bytes = (pool.cost.bytes - own.bytes) / segments
        larger = max(1.0, own.bytes / own.segments / usual_bytes) if usual_bytes > 0 else 1.0  # its videos may be
        return (own.seconds - sum(at_work)) / own.segments / usual_s / larger
    shortest_s = min(at_work, default=0.0)
    is_clear = len(at_work) >= _LEAST_ACTORS or shortest_s > max(_SLOW_AT_FIRST_S, _SLOW_AT_FIRST * usual_s)
    return shortest_s / usual_s if is_clear else 1.0
