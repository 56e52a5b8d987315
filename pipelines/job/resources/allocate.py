"""The one place that decides which actors of a job run on which node and GPU.

A pipeline is as fast as its slowest stage. So every stage gets the actors that it must have, and further ones go to the
slowest stage that has work for them. The result starts from the current actors, because moving one costs a load.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pipelines.job.resources.demands import Demand
from pipelines.job.resources.nodes import Gpu, Node
from pipelines.job.resources.placement import Card, Model, Placer
from pipelines.job.resources.share import Share

_WORTH_A_MOVE = 1.04  # the gain in rate; below it, the noise of the costs would move actors back and forth
_MOST_SHARED = 2.0  # an actor that shares CPUs may ask for so many times as many as its node has
_ROUNDING = 1e-6
_GROWTH = 1.25  # of the GPUs' rate, while the other stages wait for them


class Slot(NamedTuple):
    """Where one actor runs. Without a node it waits for Ray, whose autoscaler may add one."""

    stage: str
    node: str | None
    gpu: str | None = None


@dataclass(frozen=True)
class Allocation:
    """The actors of a job.

    Attributes:
        missing: the stages that have fewer actors than they must, once for each such actor.
        rate: the units of work per second, by the costs that are measured.
        gpus: the IDs of the GPUs that are within the share.
        more_gpus: how many further GPUs would raise the rate.
        overlaps: the job has one machine to itself, whose operating system gives idle CPU time to any actor.
    """

    actors: list[Slot]
    missing: list[str]
    rate: float
    gpus: frozenset[str] = frozenset()
    more_gpus: int = 0
    overlaps: bool = False

    def count(self, stage: str) -> int:
        """Return the number of actors of a stage."""
        return sum(slot.stage == stage for slot in self.actors)


def allocate(
    share: Share,
    nodes: Sequence[Node],
    demands: Mapping[str, Demand],
    current: Sequence[Slot] = (),
    *,
    useful_rate: float = math.inf,
    may_move: bool = True,
    waits_for_gpus: bool = False,
) -> Allocation:
    """Return the actors with which a job is fastest within its share.

    Args:
        current: the actors that it has, with the most dispensable ones last.
        useful_rate: no model gets a further GPU for a rate above this one.
        may_move: whether models may change GPUs for a gain.
        waits_for_gpus: the other stages are seen to wait for the GPUs, whatever their costs say.
    """
    on_gpus = {stage: demand for stage, demand in demands.items() if demand.footprint}
    on_cpus = {stage: demand for stage, demand in demands.items() if not demand.footprint}
    feeding_cost = sum(demand.cpu_cost for demand in on_gpus.values())
    cpu_cost = feeding_cost + sum(demand.cost * demand.cpus for demand in on_cpus.values())
    present_cpus = min(share.cpus, sum(node.cpus for node in nodes if node.id is not None))
    all_cpus = min(share.cpus, sum(node.cpus for node in nodes))
    supply = min([_rate(all_cpus, cpu_cost), *(_rate(demand.most, demand.cost) for demand in on_cpus.values())])
    if waits_for_gpus:
        supply = max(supply, _GROWTH * _on_gpus(share, nodes, on_gpus, current, 0.0, False).rate)
    gpus = _on_gpus(share, nodes, on_gpus, current, min(useful_rate, supply), may_move)

    cpu_rate = _rate(present_cpus, cpu_cost)
    fed_rate = min(cpu_rate, gpus.rate)
    feeding_cpus = int(fed_rate * feeding_cost) if feeding_cost else 0
    overlaps = sum(node.cpus > 0 for node in nodes) == 1 and 0 < sum(node.cpus for node in nodes) == present_cpus
    cpus = _CpuActors(nodes, on_cpus, share.cpus, present_cpus - feeding_cpus, overlaps)
    cpus.keep([slot for slot in current if slot.stage in on_cpus], fed_rate)
    missing = cpus.complete()
    cpus.grow(cpu_rate)
    cpus.trim()  # the actors that a stage must have are added also where there is no room
    rate = 0.0 if missing or gpus.missing else min([fed_rate, *map(cpus.rate, on_cpus)])
    cpus.ask_for_nodes(all_cpus - present_cpus, min(gpus.rate, _rate(all_cpus, cpu_cost)))
    return Allocation(cpus.slots() + gpus.actors, missing + gpus.missing, rate, gpus.gpus, gpus.more_gpus, overlaps)


def _rate(amount: float, cost: float) -> float:
    return amount / cost if cost > 0 else math.inf


def _on_gpus(
    share: Share,
    nodes: Sequence[Node],
    demands: Mapping[str, Demand],
    current: Sequence[Slot],
    useful_rate: float,
    may_move: bool,
) -> Allocation:
    """Allocate the stages that have a footprint. Free memory is used at once, but models move only for a clear gain."""
    node_of = {gpu: node.id for node in nodes if node.unfit.isdisjoint(demands) for gpu in node.gpus}
    residents: dict[str | None, list[str]] = {gpu.id: [] for gpu in node_of}
    models = {}
    for stage, demand in demands.items():
        places = [slot.gpu for slot in current if slot.stage == stage and slot.gpu in residents]
        least = max(demand.least, min(len(places) + demand.beyond.issuperset(places), len(demand.beyond) + 1))
        assert demand.footprint is not None
        models[stage] = Model(demand.footprint, demand.cost, least, max(least, demand.most))
        for place in places[: int(min(len(places), models[stage].most))]:
            residents[place].append(stage)
    gpus = _within(share.gpus, sorted(node_of, key=lambda gpu: not residents[gpu.id])) if demands else []
    placer = Placer(models, [Card(gpu.memory_gb, gpu.speed, gpu.fraction) for gpu in gpus])
    placement = placer.completed([tuple(residents[gpu.id]) for gpu in gpus])
    if useful_rate:
        placement = placer.extended(placement, useful_rate)
        moved = placer.rearranged(placement, useful_rate) if may_move else placement
        if placer.rate(moved) >= _WORTH_A_MOVE * placer.rate(placement):
            placement = moved
    actors = [Slot(stage, node_of[gpu], gpu.id) for gpu, some in zip(gpus, placement, strict=True) for stage in some]
    more = placer.cards_wanted(placement, useful_rate) if math.isfinite(useful_rate) else 0
    kept = frozenset(gpu.id for gpu in gpus)
    return Allocation(actors, placer.missing(placement), placer.rate(placement), kept, max(0, more))


def _within(most: float, gpus: Sequence[Gpu]) -> list[Gpu]:
    taken = []
    for gpu in gpus:
        if gpu.fraction <= most + _ROUNDING:
            taken.append(gpu)
            most -= gpu.fraction
    return taken


class _CpuActors:
    """The actors of the stages without a footprint, which grow up to `budget` of the share's CPUs."""

    def __init__(
        self, nodes: Sequence[Node], demands: Mapping[str, Demand], share: float, budget: float, overlaps: bool
    ) -> None:
        self._share = share
        self._nodes = {node.id: node for node in nodes if node.id is not None}
        self._future_cpus = sum(node.cpus for node in nodes if node.id is None)
        self._demands, self._budget, self._overlaps = demands, budget, overlaps
        self._actors: dict[str, list[str]] = {stage: [] for stage in demands}  # the node of each
        self._waiting: Counter[str] = Counter()  # of each stage, the actors without a node
        self._counts: Counter[Slot] = Counter()
        self._cpus, self._memory = dict.fromkeys(self._nodes, 0.0), dict.fromkeys(self._nodes, 0.0)
        self._used = 0.0

    def slots(self) -> list[Slot]:
        placed = [Slot(stage, node) for stage, nodes in self._actors.items() for node in nodes]
        return placed + [Slot(stage, None) for stage in self._waiting.elements()]

    def rate(self, stage: str, change: int = 0) -> float:
        actors, demand = len(self._actors[stage]) + change, self._demands[stage]
        return _rate(actors, demand.cost * (1 + demand.spread / math.sqrt(max(1, actors))))

    def keep(self, current: Sequence[Slot], rate: float) -> None:
        """Keep the actors that still fit. Those that this rate does not need leave their CPUs to feed the GPUs."""
        for stage, node, _ in current:
            demand = self._demands[stage]
            is_fit = node in self._nodes and stage not in self._nodes[node].unfit
            is_allowed = len(self._actors[stage]) < demand.most + bool(demand.beyond)
            if node is not None and is_fit and is_allowed:
                self._add(stage, node)
        self.trim()
        while not self._overlaps and self._used > self._budget + _ROUNDING and self._evict(rate):
            pass

    def trim(self) -> None:
        """End the spare actors that overbook a node or exceed the share."""
        for node in self._nodes.values():
            while self._is_overbooked(node) and self._evict(0.0, node.id):
                pass
        while not self._overlaps and self._used > self._share + _ROUNDING and self._evict(0.0):
            pass

    def complete(self) -> list[str]:
        """Add the actors that every stage must have. Returns a stage for each one that has no place."""
        lacking = [
            (demand.shares_cpus, index, -demand.cpus, stage)
            for stage, demand in self._demands.items()
            for index in range(len(self._actors[stage]), demand.least)
        ]
        # Every stage gets one before any gets a second, and those that can share CPUs come last.
        missing = [stage for *_, stage in sorted(lacking) if not self._require(stage, self._fit_for(stage))]
        for stage, demand in self._demands.items():
            if demand.beyond and demand.beyond.issuperset(self._actors[stage]):
                self._require(stage, [node for node in self._fit_for(stage) if node.id not in demand.beyond])
        return missing

    def grow(self, ceiling: float) -> None:
        """Add actors to the slowest stage that has work for them, up to the rate that all CPUs can sustain."""

        def may_grow(stage: str) -> bool:
            demand = self._demands[stage]
            is_bounded = demand.cpus > 0 and not self._overlaps  # by the CPUs that it finds
            is_below = _rate(len(self._actors[stage]), demand.cost) < ceiling * (1 - _ROUNDING)
            return demand.cost > 0 and self._wants_more(stage) and (is_bounded or is_below)

        while stage := min(filter(may_grow, self._demands), key=self.rate, default=None):
            if not self._place(stage, self._fit_for(stage), _WORTH_A_MOVE * self.rate(stage), self._overlaps):
                break
        for stage, demand in self._demands.items():
            if not demand.cost and demand.cpus:  # until its cost is known, it takes only what is free
                while self._wants_more(stage) and self._place(stage, self._fit_for(stage), None):
                    pass

    def ask_for_nodes(self, cpus: float, ceiling: float) -> None:
        """Add the actors for which Ray must find a node, on so many CPUs to come."""
        cpus -= self._waiting_cpus()
        for stage, demand in reversed(list(self._demands.items())):
            while self._wants_more(stage):
                is_useful = self.rate(stage, self._waiting[stage]) < ceiling and 0 < demand.cpus <= cpus + _ROUNDING
                if not is_useful:
                    break
                self._waiting[stage] += 1
                cpus -= demand.cpus

    def _wants_more(self, stage: str) -> bool:
        demand = self._demands[stage]
        return len(self._actors[stage]) + self._waiting[stage] < min(demand.wanted, demand.most)

    def _fit_for(self, stage: str) -> list[Node]:
        return [node for node in self._nodes.values() if node.cpus > 0 and stage not in node.unfit]

    def _require(self, stage: str, nodes: Sequence[Node]) -> bool:
        demand = self._demands[stage]
        if self._place(stage, nodes, 0.0):
            return True
        if demand.shares_cpus:
            able, is_within = [node for node in nodes if demand.cpus <= max(1, _MOST_SHARED * node.cpus)], True
        else:  # only the actors that cannot share their CPUs are in its way
            able = [node for node in nodes if self._own_cpus(node) + demand.cpus <= node.cpus - node.taken_cpus]
            own = sum(map(self._own_cpus, self._nodes.values())) + self._waiting_cpus()
            is_within = own + demand.cpus <= self._share + _ROUNDING
        if able and is_within:
            self._add(stage, str(min(able, key=lambda node: self._cpus[str(node.id)] / node.cpus).id))
        elif is_within and self._waiting_cpus() + demand.cpus <= self._future_cpus > 0:
            self._waiting[stage] += 1
        else:
            return False
        return True

    def _own_cpus(self, node: Node) -> float:
        own = {stage: demand for stage, demand in self._demands.items() if not demand.shares_cpus}
        return sum(self._counts[Slot(stage, node.id)] * demand.cpus for stage, demand in own.items()) - _ROUNDING

    def _waiting_cpus(self) -> float:
        return sum(self._demands[stage].cpus for stage in self._waiting.elements())

    def _place(self, stage: str, nodes: Sequence[Node], above: float | None, ignores_cpus: bool = False) -> bool:
        """Add an actor. If there is no room, end actors of stages whose rate stays above this one; with None, none."""

        def preference(node: Node) -> tuple[bool, float, float]:
            # The CPUs beside a GPU feed it. A stage that is spread evenly finds most segments on their own node.
            return bool(node.gpus), self._counts[Slot(stage, node.id)] / node.cpus, -self._free_cpus(node)

        cpus = 0.0 if ignores_cpus else self._demands[stage].cpus
        for may_evict in (False,) if above is None else (False, True):
            for node in sorted(nodes, key=preference):
                evicted: list[Slot] = []
                while (is_full := self._is_full(node, cpus, stage)) or (cpus and self._is_over_budget(cpus)):
                    slot = may_evict and self._evict(above or 0.0, node.id if is_full else None, stage)
                    if not slot:
                        break
                    evicted.append(slot)
                else:
                    self._add(stage, str(node.id))
                    return True
                for slot in reversed(evicted):
                    self._add(slot.stage, str(slot.node))
        return False

    def _evict(self, above: float, node: str | None = None, but: str = "") -> Slot | None:
        """End the actor that is needed least, on this node or anywhere."""
        spare = [
            stage
            for stage, demand in self._demands.items()
            if stage != but and len(self._actors[stage]) > demand.least + bool(demand.beyond)
            if demand.cpus and self.rate(stage, -1) >= above and (node is None or self._counts[Slot(stage, node)])
        ]
        if not spare:
            return None
        stage = max(spare, key=lambda each: self.rate(each, -1))
        nodes = self._actors[stage]
        index = next(index for index in reversed(range(len(nodes))) if node in (None, nodes[index]))
        slot = Slot(stage, nodes.pop(index))
        self._book(stage, str(slot.node), -1)
        return slot

    def _add(self, stage: str, node: str) -> None:
        self._actors[stage].append(node)
        self._book(stage, node, 1)

    def _book(self, stage: str, node: str, sign: int) -> None:
        demand = self._demands[stage]
        self._counts[Slot(stage, node)] += sign
        self._cpus[node] += sign * demand.cpus
        self._memory[node] += sign * demand.memory
        self._used += sign * demand.cpus

    def _free_cpus(self, node: Node) -> float:
        return node.cpus - node.taken_cpus - self._cpus[str(node.id)]

    def _is_full(self, node: Node, cpus: float, stage: str) -> bool:
        lacks_cpus = cpus > 0 and cpus > self._free_cpus(node) + _ROUNDING
        return lacks_cpus or self._memory[str(node.id)] + self._demands[stage].memory > node.memory

    def _is_over_budget(self, cpus: float) -> bool:
        return self._used + cpus > self._budget + _ROUNDING

    def _is_overbooked(self, node: Node) -> bool:
        lacks_cpus = not self._overlaps and self._cpus[str(node.id)] > node.cpus + _ROUNDING
        return lacks_cpus or self._memory[str(node.id)] > node.memory
