"""Size a running job's pools by their measured cost: those on CPUs by `balance`, and those on GPUs by `placement`."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

from pipelines.job.execution._actors import Actor, ActorPool, Crew, now
from pipelines.job.execution._cards import Cards
from pipelines.job.execution.balance import Load, next_sizes
from pipelines.job.execution.executor import Stage
from pipelines.job.execution.gpus import GpuShare
from pipelines.job.execution.growth import largest

IDLE_S = 15.0  # then an actor beyond its pool's minimum ends
SLOT_CPUS = 0.9  # the least that an actor reserves if it has a CPU to itself
_STARVED_S = 45.0  # a stage that has no actor for so long gets the CPUs of another's
_SHARING_CPUS = 0.001  # more than none, which would let an actor onto a head node that is to do no work
_HALF_LIFE_S = 1800.0  # of the measured costs: a corpus changes along its list
_CARD_HALF_LIFE_S = 300.0  # shorter, since a GPU's cost also falls as its batches fill
_RATE_HALF_LIFE_S = 30.0
_PAYS_OFF = 3.0  # a pool grows once its work, done and waiting, takes so many times as long as starting an actor
_HEADROOM = 0.5  # square-root staffing: a few long items stall a small pool, and all other pools then wait for it


def in_slots(stage: Stage, readers: Stage) -> Stage:
    """A reader has a little less than a CPU, for the writers' sake. The actor that takes its place must fit there."""
    slot = max(readers.pool.cpus, SLOT_CPUS) if readers.balanced else math.inf
    return (
        replace(stage, pool=replace(stage.pool, cpus=slot)) if stage.balanced and slot < stage.pool.cpus <= 1 else stage
    )


class Balancer:
    """Adds actors where work waits, and ends idle ones.

    Attributes:
        items_left: that have not ended well, at most.
        cpus: that the job may use.
    """

    def __init__(self, pools: Sequence[ActorPool], crew: Crew, cpus: float, gpus: GpuShare, items: int) -> None:
        """`cpus`: what the pools must keep to together, however large the cluster is."""
        self._pools, self._crew, self._most_cpus = pools, crew, cpus
        self.cards = Cards(pools, gpus, crew)
        self.items_left, self._items_done = items, 0
        self.resources: Mapping[str, float] = {}
        self.cpus, self._memory, self._overlap = 0.0, 0.0, False
        self._card_cpus, self._card_cpu_s = 0.0, 0.0
        self._resized_at = self._staffed_at = now()

    def see_cluster(self, resources: Mapping[str, float], nodes: int) -> None:
        """Take note of what the cluster has now. The actors of a node that has left wait for its return."""
        self.resources = resources
        if (cpus := min(self._most_cpus, largest(resources)[0])) < self.cpus:
            return
        there = resources.get("CPU")
        self.cpus, self._overlap = cpus, nodes == 1 and cpus == there
        self._memory = max(self._memory, resources.get("memory", math.inf) * cpus / there if there else math.inf)

    def item_done(self) -> None:
        self.items_left, self._items_done = self.items_left - 1, self._items_done + 1

    def add(self, pool: ActorPool, number: int) -> None:
        """Start actors that are not on the balancer's cards."""
        for _ in range(number):
            cpus = pool.stage.pool.cpus
            is_extra = pool.stage.balanced and self._overlap and self._free_cpus() < cpus
            self._crew.add(pool, 0 if is_extra else cpus)

    def resize(self) -> None:
        """Call it about twice a second."""
        passed_s, self._resized_at = now() - self._resized_at, now()
        self._measure(passed_s)
        if self.cards.pools or self.cards.held:
            self.cards.follow(self.resources, self._demand())
        if starved := [pool for pool in self._pools if not pool.placed]:
            self._make_room(starved[0])
            return
        self._staffed_at = now()
        self._balance()
        for pool in reversed(self._pools):
            if not pool.is_on_cards and (pool.stage.pool.between or not pool.stage.balanced):
                self._follow_queue(pool)

    def _measure(self, passed_s: float) -> None:
        for pool in self._pools:
            for actor in pool.actors:
                actor.count_work()
            for cost in (pool.cost, pool.cpu_cost):
                cost.fade(0.5 ** (passed_s / _HALF_LIFE_S))
            for cost in pool.card_costs.values():
                cost.fade(0.5 ** (passed_s / _CARD_HALF_LIFE_S))
        before_s, self._card_cpu_s = self._card_cpu_s, sum(pool.totals.cpu_s for pool in self.cards.pools.values())
        weight = 1 - 0.5 ** (passed_s / _RATE_HALF_LIFE_S)
        self._card_cpus += weight * ((self._card_cpu_s - before_s) / max(passed_s, 1e-6) - self._card_cpus)

    def _demand(self) -> float:
        """The segments a second that the GPUs should be able to take."""
        on_cards = self.cards.pools.values()
        others = [pool for pool in self._pools[:-1] if not pool.is_on_cards and pool.cost.segments]
        cpu_s = sum(pool.cost.each_s * pool.stage.pool.cpus for pool in others)
        cpu_s += sum(pool.cpu_cost.each_s for pool in on_cards)
        rates = [self.cpus / max(cpu_s, 1e-9)]
        rates += [pool.most / max(pool.cost.each_s, 1e-9) for pool in others if not pool.stage.balanced]
        # Finishing the rest faster than a few loads of a model gains nothing. Long videos end late, so what has been
        # read stands in for the rest until the first one has.
        read = self._pools[0].totals.segments
        left = self.items_left * max(1.0, self._pools[-1].totals.segments / self._items_done) if self._items_done else 0
        load_s = max((pool.start_s for pool in on_cards), default=0.0)
        rates.append((left or max(self.items_left, read)) / max(_PAYS_OFF * load_s, 1e-9))
        return min(rates)

    def _follow_queue(self, pool: ActorPool) -> None:
        """For a pool whose numbers the spec gives."""
        unplaced = [each for each in pool.actors if each.node is None]
        spare = [each for each in (unplaced or _idle(pool)) if now() - each.since > IDLE_S]
        wanted = pool.least - len(pool.actors)
        if not pool.waiting or pool.held_back:
            for actor in spare[: max(0, -wanted)]:
                self._crew.remove(actor)
        elif all(each.batches for each in pool.actors) and not pool.stage.balanced:
            used = sum(len(each.actors) * each.stage.pool.cpus for each in self._pools if not each.is_on_cards)
            fit = (self._most_cpus - used - self._card_cpus) / pool.stage.pool.cpus + 1e-9
            wanted = max(wanted, int(min(len(pool.waiting), len(pool.actors), pool.most - len(pool.actors), fit)))
        self.add(pool, wanted)

    def _free_cpus(self) -> float:
        reserved = sum(actor.cpus for pool in self._pools for actor in pool.actors)
        return self.cpus - reserved - self._card_cpus + 1e-6

    def _balance(self) -> None:
        """Move CPUs to the balanced pools that hold up the others."""
        readers, on_cpus = self._pools[0], [pool for pool in self._pools if not pool.is_on_cards]
        pools = [pool for pool in on_cpus if pool.stage.balanced]
        # The last fraction of a node's CPUs takes no actor. One that waits for it must not stop its pool from growing.
        stuck = {pool: _stuck(pool) if pool is not readers else 0 for pool in on_cpus}
        loads = [self._load(pool, len(pool.actors) - stuck[pool]) for pool in pools]
        fixed = sum((stuck[each] if each in pools else len(each.actors)) * each.stage.pool.cpus for each in on_cpus)
        sizes = next_sizes(loads, self.cpus - fixed - self._card_cpus, self._memory, overlap=self._overlap)
        for pool, size in zip(pools, sizes, strict=True):
            pool.most = size + stuck[pool]
            if pool is readers and self._card_cpus and not self._overlap:  # they leave the CPUs that feed the GPUs
                overdrawn = int(-self._free_cpus() / pool.stage.pool.cpus)
                pool.most = max(1, min(pool.most, len(pool.actors) - overdrawn)) if overdrawn > 0 else pool.most
            surplus = max(0, len(pool.actors) - pool.most)  # those at work end after their item
            for actor in [*(each for each in pool.actors if each.node is None), *_idle(pool)][:surplus]:
                self._crew.remove(actor)
        for pool in reversed(pools):
            room = math.inf if self._overlap else self._free_cpus() / pool.stage.pool.cpus
            if pool.memory:
                room = min(room, (self._memory - sum(len(each.actors) * each.memory for each in pools)) / pool.memory)
            self.add(pool, int(min(pool.most - len(pool.actors), room)))

    def _load(self, pool: ActorPool, actors: int) -> Load:
        reads, cost, placed = pool is self._pools[0], pool.cost.each_s, pool.placed
        behind = not pool.held_back and all(each.batches for each in placed)
        worth_it = reads or (pool.memory and pool.cost.seconds + cost * len(pool.waiting) > _PAYS_OFF * pool.start_s)
        more = min(len(pool.waiting), len(placed) if reads else math.inf)
        wanted = len(placed) + more if behind and worth_it else actors
        # On a small machine the models reserve a token amount of CPU, and use as much as a reader.
        cpus = max(pool.stage.pool.cpus, 1.0 if self._overlap else min(1.0, self._pools[0].stage.pool.cpus))
        cost *= 1 + _HEADROOM / math.sqrt(max(1, actors))
        return Load(cost, cpus, pool.memory, actors, wanted, max(1, self.items_left) if reads else math.inf)

    def _make_room(self, starved: ActorPool) -> None:
        """After the loss of a node the other stages may hold all CPUs, and would wait for this one for ever."""
        if starved.is_on_cards:
            if not starved.actors and now() - self._staffed_at > _STARVED_S:
                self._crew.warn(f"stage {starved.stage.name} waits for a node with a free GPU that holds its models")
            return
        if any(now() - each.since < _STARVED_S for each in starved.actors):
            return
        for actor in starved.actors:
            actor.since = now()
        size = starved.stage.pool
        has_spare = any(len(pool.placed) > 1 and not pool.is_on_cards for pool in self._pools)
        if size.cpus < SLOT_CPUS and not size.gpus and not has_spare:
            # Fractions add up to the cluster's CPUs, but may not fit its nodes. Nothing can make room, so they share.
            for actor in [each for each in starved.actors if each.cpus > _SHARING_CPUS]:
                self._crew.remove(actor)
                self._crew.add(starved, _SHARING_CPUS)
        needs = f"{size.cpus:g} free CPUs and {size.gpus:g} free GPUs"
        self._crew.warn(f"stage {starved.stage.name} waits for a node with {needs}")
        for pool in self._pools:
            placed = sorted(pool.placed, key=lambda each: bool(each.batches))
            if placed and not pool.is_on_cards:  # those that wait would take the room first
                for actor in [*pool.actors.difference(placed), *placed[: len(placed) > 1]]:
                    self._crew.remove(actor)


def _idle(pool: ActorPool) -> list[Actor]:
    return [actor for actor in pool.ready if not actor.batches]


def _stuck(pool: ActorPool) -> int:
    """Actors that have found no node for a long time."""
    return sum(actor.node is None and now() - actor.since > _STARVED_S for actor in pool.actors)
