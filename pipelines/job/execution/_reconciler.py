"""Start and stop a job's actors until they match its allocation, without losing work.

Each round tells `allocate` what has been measured, and what each stage has work for. An actor that is no longer
allocated first finishes what it has.
"""

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from curation.cluster.health import Health
from curation.plural import plural
from pipelines.errors import Refused
from pipelines.job.execution._actors import Actor, ActorPool, now
from pipelines.job.execution._gpu_pool import BEHIND_S, GpuPool
from pipelines.job.execution._launcher import Launcher
from pipelines.job.resources.admission import least_cpus
from pipelines.job.resources.allocate import Allocation, Slot, allocate
from pipelines.job.resources.demands import Demand, demand_of, does_not_fit
from pipelines.job.resources.nodes import Node, largest, total
from pipelines.job.resources.share import Claim, Need, Share

IDLE_S = 15.0  # then an actor of a pool with a range ends, and a request for a node is withdrawn
_LEAVING_S = 45.0  # that a reader has to finish its video when its CPU is another job's, or its node is unfit
_STARVED_S = 45.0  # then the user is told of a stage without an actor
_PENDING_S = 20.0  # after which an actor on a full node is taken to have lost its CPUs to another job; it doubles
_HALF_LIFE_S = 1800.0  # of the measured costs: a corpus changes along its list
_GPU_HALF_LIFE_S = 300.0  # shorter, since a GPU's cost also falls as its batches fill
_CLAIM_HALF_LIFE_S = 30.0
_CLAIM_GROWTH = 1.5  # a job claims so many times the CPUs that it keeps busy
_RECENT_S = 60.0  # the time constant of `recent_cpu_s`
_ASKER_CPUS = 0.7  # that an actor keeps busy when it, and not the servers, is what the stage waits for
_SPREAD = 0.5
_READER_GROWTH = 3  # further readers for each that is busy
_PAYS_OFF = 3.0  # a pool grows once its work, done and waiting, takes so many times as long as starting an actor
_LOADS_BETWEEN_MOVES = 10.0  # so that at most a tenth of the time goes into loading models that were moved
_ROUNDING = 1e-6


class Reconciler:
    """Keeps the actors of these pools in line with their allocation.

    Attributes:
        items_left: those that have not ended well, at most.
        cpus: that the job may use of those that the cluster has now.
    """

    def __init__(
        self, pools: Sequence[ActorPool], launcher: Launcher, health: Health, items: int, warn: Callable[[str], None]
    ) -> None:
        self._pools = {pool.stage.name: pool for pool in pools}
        self._readers, self._writers = pools[0], pools[-1]
        self._launcher, self._health, self._warn = launcher, health, warn
        self.gpus = GpuPool(pools, launcher, health)
        self.items_left, self._items_done, self.cpus = items, 0, 0.0
        self._busy_cpus, self._patience_s = math.inf, _PENDING_S
        self._measured_at = self._staffed_at = now()
        self._moved_at = -math.inf

    def item_done(self) -> None:
        self.items_left, self._items_done = self.items_left - 1, self._items_done + 1

    def retire(self, actor: Actor) -> None:
        """End an actor as soon as it has finished what it has."""
        if not actor.batches:
            self._launcher.remove(actor)
        elif not actor.is_leaving:
            actor.leaving_since = now()
            if actor in actor.pool.ready:
                actor.pool.ready.remove(actor)

    def claim(self) -> Claim:
        """Return what the job asks of the cluster."""
        least = least_cpus({name: _asked(pool) for name, pool in self._pools.items()})
        return Claim(Need(least, max(least, _CLAIM_GROWTH * self._busy_cpus + 1)), self.gpus.need())

    def reconcile(self, share: Share, beyond: Mapping[str, frozenset[str]]) -> None:
        """Run one round, on the nodes that `health` has seen last.

        Args:
            beyond: by stage, the places where a block has failed that waits for another.

        Raises:
            Refused: no node is fit for a stage that has yet to start.
        """
        nodes = self._nodes(share)
        self.cpus = min(share.cpus, sum(node.cpus for node in nodes if node.id is not None))
        self._measure()
        self._drop_stuck(nodes)
        gpu_costs = self.gpus.costs_and_speeds()[0]
        demands = {
            name: replace(self._demand(pool, gpu_costs), beyond=beyond.get(name, frozenset()))
            for name, pool in self._pools.items()
        }
        load_s = max((pool.start_s for pool in self.gpus.pools.values()), default=0.0)
        useful_rate = self._useful_rate(load_s)
        allocation = allocate(
            Share(share.cpus, self.gpus.share),
            nodes,
            demands,
            self._current(),
            useful_rate=useful_rate,
            may_move=now() - self._moved_at >= _LOADS_BETWEEN_MOVES * load_s,
            waits_for_gpus=useful_rate > 0 and self._waits_for_gpus(),
        )
        lacking = self._stop_surplus(allocation, share)
        self._start(lacking, allocation, {node.id: node for node in nodes}, demands)
        if self.gpus.pools or self.gpus.held:
            self.gpus.follow(allocation)
        self._launcher.has_changed = False
        self._mind_missing(Counter(allocation.missing))

    # What the allocator is told.

    def _actors(self) -> list[Actor]:
        return [actor for pool in self._pools.values() for actor in pool.actors]

    def _nodes(self, share: Share) -> list[Node]:
        gpus, reserved, nodes = self.gpus.see(share.gpus), self._reserved(), []
        for name, node in self._health.nodes.items():
            taken = max(0.0, node.cpus - node.free_cpus - reserved[name])
            memory = node.resources.get("memory", math.inf)
            if taken and node.cpus:  # other jobs need their part of it
                memory *= max(1.0, node.cpus - taken) / node.cpus
            nodes.append(Node(name, node.cpus, gpus.get(name, ()), memory, taken, self._health.unfit(name)))
        resources = total(node.resources for node in self._health.nodes.values())
        return [*nodes, Node(None, largest(resources)[0] - resources["CPU"])]

    def _reserved(self) -> dict[str | None, float]:
        reserved: dict[str | None, float] = dict.fromkeys([None, *self._health.nodes], 0.0)
        for actor in self._actors():
            reserved[actor.node] = reserved.get(actor.node, 0.0) + actor.cpus
        return reserved

    def _measure(self) -> None:
        passed_s, self._measured_at = now() - self._measured_at, now()
        busy_cpus = 0.0
        for pool in self._pools.values():
            for actor in pool.actors:
                actor.count_work()
                busy_cpus += pool.stage.pool.cpus * (actor.working_since is not None or not actor.is_loaded)
            for cost in (pool.cost, pool.cpu_cost, *pool.node_costs.values()):
                cost.fade(0.5 ** (passed_s / _HALF_LIFE_S))
            pool.recent_cpu_s *= math.exp(-passed_s / _RECENT_S)
            for cost in pool.gpu_costs.values():
                cost.fade(0.5 ** (passed_s / _GPU_HALF_LIFE_S))
        is_short = any(self._wanted(pool) > len(pool.actors) for pool in self._pools.values() if not pool.is_on_gpus)
        kept = 1.0 if is_short else 0.5 ** (passed_s / _CLAIM_HALF_LIFE_S)
        self._busy_cpus = max(busy_cpus, kept * min(self._busy_cpus, self.cpus))

    def _demand(self, pool: ActorPool, gpu_costs: Mapping[str, float]) -> Demand:
        demand = _asked(pool)
        if pool.is_on_gpus:
            return replace(demand, cost=gpu_costs[pool.stage.name], cpu_cost=pool.cpu_cost.each_s)
        has_range = pool.stage.pool.between or pool.stage.servers
        if has_range and not pool.stage.balanced and (pool.held_back or not pool.waiting):
            idle = sum(not actor.batches and now() - actor.since > IDLE_S for actor in pool.ready)
            if idle:
                demand = replace(demand, most=max(pool.least, len(pool.placed) - idle))
        return replace(demand, cost=pool.cost.each_s, spread=_SPREAD, memory=pool.memory, wanted=self._wanted(pool))

    def _wanted(self, pool: ActorPool) -> float:
        """Return how many actors a stage on CPUs has work for."""
        placed, waiting = pool.placed, len(pool.waiting)
        if now() < pool.full_until:
            return 0
        if pool is self._readers and not pool.totals.busy_s:
            return self.items_left
        if pool.held_back or not waiting or not all(actor.batches for actor in placed):
            return 0
        if pool is self._readers:
            return min(self.items_left, (1 + _READER_GROWTH) * len(placed))
        if pool.stage.servers:  # they are always busy, waiting; behind a load balancer only their CPU time tells
            needed = max(pool.stage.servers, math.ceil(pool.recent_cpu_s / _RECENT_S / _ASKER_CPUS))
            return min(needed, 2 * len(placed))
        if not pool.stage.balanced:
            return len(placed) + min(waiting, len(placed))
        work_s = pool.cost.seconds + pool.cost.each_s * waiting
        return len(placed) + waiting if pool.memory and work_s > _PAYS_OFF * pool.start_s else 0

    def _useful_rate(self, load_s: float) -> float:
        """Return the segments a second beyond which further GPUs gain nothing."""
        is_behind = any(now() - pool.behind_at < BEHIND_S for pool in self.gpus.pools.values())
        if not (is_behind and self.gpus.is_measured):  # before every model is measured, the first would take all GPUs
            return 0.0
        # The rest cannot be done faster than a model loads. Long videos end late, so what has been read stands in for
        # the rest until the first one has.
        left = max(self.items_left, self._readers.totals.segments)
        if self._items_done:
            left = self.items_left * max(1.0, self._writers.totals.segments / self._items_done)
        return left / max(load_s, _ROUNDING)

    def _waits_for_gpus(self) -> bool:
        """Return whether most readers have paused for a full queue, and no stage on CPUs is the cause."""
        behind = [pool for pool in self._pools.values() if pool.waiting.has_batch() and not pool.held_back]
        is_paused = self._readers.held_back and 2 * len(self._readers.paused) > len(self._readers.placed)
        return is_paused and all(pool.is_on_gpus for pool in behind)

    def _in_order(self) -> list[Actor]:
        """Return the actors that are not leaving, with the most dispensable ones last."""
        gpu_nodes = {gpu.reserved.node for gpu in self.gpus.usable if gpu.reserved}
        staying = [actor for actor in self._actors() if not actor.is_leaving]
        return sorted(
            staying, key=lambda each: (not each.is_loaded, not each.batches, each.node in gpu_nodes, each.since)
        )

    def _current(self) -> list[Slot]:
        planned = [Slot(stage, None, gpu.id) for gpu in self.gpus.usable for stage in gpu.planned]
        return [*(_slot(actor) for actor in self._in_order() if actor.gpu is None), *planned]

    # What is done about its answer.

    def _drop_stuck(self, nodes: Sequence[Node]) -> None:
        """End the actors that wait on a node whose CPUs another job took at the same moment, if they can do better."""
        free = {name: node.free_cpus for name, node in self._health.nodes.items()}
        stuck = [
            actor
            for actor in self._actors()
            if not actor.is_placed and actor.node is not None and now() - actor.since > self._patience_s
            if free.get(actor.node, 0.0) < actor.cpus
            if not actor.pool.placed
            or any(
                free.get(str(node.id), 0) >= actor.cpus and actor.pool.stage.name not in node.unfit for node in nodes
            )
        ]
        for actor in stuck:
            self._launcher.remove(actor)
        if stuck:  # they may only have been slow to start
            self._patience_s *= 2
        elif all(actor.is_placed for actor in self._actors()):
            self._patience_s = _PENDING_S

    def _stop_surplus(self, allocation: Allocation, share: Share) -> Counter[Slot]:
        """Have the actors leave that are not allocated. Returns the slots that have no actor."""
        for gpu in self.gpus.held:
            planned = tuple(slot.stage for slot in allocation.actors if slot.gpu == gpu.id)
            if gpu.id in allocation.gpus and not set(gpu.planned).issubset(planned):
                self._moved_at = now()
            gpu.planned = planned
        lacking = Counter(allocation.actors)
        for actor in self._in_order():
            if lacking[_slot(actor)]:
                lacking[_slot(actor)] -= 1
                actor.since = now() if actor.node is None else actor.since
            elif actor.node is not None or now() - actor.since > IDLE_S:  # an autoscaler needs a steady request
                self.retire(actor)
        is_over_share = sum(self._reserved().values()) > share.cpus + _ROUNDING
        for actor in list(self._readers.actors):
            is_due = actor.leaving_since is not None and now() - actor.leaving_since > _LEAVING_S
            if is_due and (is_over_share or self._health.problem(actor.place, self._readers.stage.name)):
                self._launcher.remove(actor)
        return +lacking

    def _start(
        self,
        lacking: Counter[Slot],
        allocation: Allocation,
        nodes: Mapping[str | None, Node],
        demands: Mapping[str, Demand],
    ) -> None:
        """Start the actors whose room is free. Those that a stage must have do not wait for it."""
        gpus, reserved = {gpu.id: gpu for gpu in self.gpus.usable}, self._reserved()
        for stage, node, gpu in lacking.elements():
            pool, demand = self._pools[stage], demands[stage]
            if gpu is not None:
                if not any(actor.is_leaving for actor in gpus[gpu].actors):  # their memory is not free yet
                    self._launcher.add(pool, 0.0, node, gpus[gpu])
            elif node is None:
                unfit = [name for name in nodes if name and stage in nodes[name].unfit]
                self._launcher.add(pool, max(demand.cpus, 0.01), None, avoid=unfit)
            else:
                free = min(
                    nodes[node].cpus - nodes[node].taken_cpus - reserved[node], self.cpus - sum(reserved.values())
                )
                staying = [actor for actor in pool.actors if actor.node is not None and not actor.is_leaving]
                if demand.cpus <= free + _ROUNDING:
                    self._launcher.add(pool, demand.cpus, node)
                    reserved[node] += demand.cpus
                elif allocation.overlaps or demand.beyond or len(staying) < demand.least:
                    self._launcher.add(pool, 0.0, node)

    def _mind_missing(self, missing: Counter[str]) -> None:
        """Deal with the stages that lack actors. One that has run waits for its node to return."""
        starved = [pool for pool in self._pools.values() if not pool.placed]
        self._staffed_at = self._staffed_at if starved else now()
        for pool in starved:
            if not pool.loaded:
                self._refuse_if_no_node_is_fit(pool)
            if now() - self._staffed_at > _STARVED_S and not any(actor.node for actor in pool.actors):
                needs = f"{pool.stage.pool.cpus:g} free CPUs"
                if footprint := pool.stage.pool.footprint:
                    needs = f"{plural(footprint.width, 'free GPU')} for its models"
                self._warn(f"stage {pool.stage.name} waits for a node with {needs}")
        for name, number in missing.items() if self.gpus.is_settled() else ():
            pool = self._pools[name]
            if pool.loaded or not (footprint := pool.stage.pool.footprint):
                continue
            if number < pool.least:
                self._warn(f"only {pool.least - number} of {plural(pool.least, 'actor')} of {name} fit on the GPUs")
            elif pool.stage.on_cpus is not None:
                self._warn(does_not_fit(name, pool.stage.key, footprint))
                self._launcher.move_to_cpus(pool)

    def _refuse_if_no_node_is_fit(self, pool: ActorPool) -> None:
        stage, health = pool.stage, self._health
        nodes = [node for node in health.nodes.values() if not node.is_draining]
        if pool.is_on_gpus:
            places = [node.id for node in nodes if node.gpus] + [gpu.id for gpu in self.gpus.held if gpu.reserved]
            problems = {place: problem for place in places if (problem := self.gpus.problem(place))}
            is_hopeless = not self.gpus.healthy()
        else:
            able = [node.id for node in nodes if node.cpus]
            problems = {node: problem for node in able if (problem := health.problem(node, stage.name))}
            is_hopeless = len(problems) == len(able)
        if problems and is_hopeless:
            place, problem = next(iter(problems.items()))
            way_out = f". To run it on CPUs, set {stage.key}.gpus to 0" if pool.is_on_gpus else ""
            raise Refused(f"no node can run stage {stage.name}; {health.name(place).rstrip(',')}: {problem}{way_out}")


def _asked(pool: ActorPool) -> Demand:
    return replace(demand_of(pool.stage.name, pool.stage.pool, pool.stage.balanced), least=pool.least, most=pool.most)


def _slot(actor: Actor) -> Slot:
    return Slot(actor.pool.stage.name, actor.node, actor.gpu.id if actor.gpu else None)
