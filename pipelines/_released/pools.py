"""The functions that sized pools in releases 0.1 to 0.6. They ask `pipelines.job.resources`, as jobs do."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from curation.moved import former
from curation.scoring.plan import Task
from curation.weights.registry import Choice
from pipelines.job.resources.admission import admit, on_one_gpu
from pipelines.job.resources.allocate import Allocation, Slot, allocate
from pipelines.job.resources.demands import (
    Demand,
    Pool,
    Pools,
    demands_of,
    gpus_for,
    gpus_placed_by_ray,
    scoring_pools,
    sized_by_cost,
    with_footprints,
    with_pools,
)
from pipelines.job.resources.nodes import Node, largest, nodes_of
from pipelines.job.resources.share import Share
from pipelines.spec import Spec

__getattr__ = former(__name__, "pipelines.job.resources.demands")

_WRITER_CPUS, _CPUS_PER_WRITER = 0.1, 16


def plan_pools(spec: Spec, cpus: float, gpus: float = 0.0, choices: Mapping[str, Choice] | None = None) -> Pools:
    """Return pools that can all run at once on so many CPUs and GPUs. Source actors take what the others leave.

    Args:
        choices: the models that run, where they are not all of the spec's.

    Raises:
        Refused: too few CPUs or GPUs, with the numbers.
    """
    return pools_for(spec, spec.scoring_tasks(choices), cpus, gpus)


def pools_for(spec: Spec, tasks: Sequence[Task], cpus: float, gpus: float) -> Pools:
    """`plan_pools` for these tasks. `gpus: auto` counts as 0 here."""
    writer = Pool(max(1, int(cpus) // _CPUS_PER_WRITER), _WRITER_CPUS)  # Ray Data does not add any later
    nodes = nodes_of([{"CPU": cpus - writer.actors * writer.cpus, "GPU": gpus}])
    asked = admit(spec, tasks, nodes)
    if is_auto := spec.resources.source_actors is None:  # then they share a CPU with the writer
        nodes = nodes_of([{"CPU": cpus, "GPU": gpus}])
    demands = {stage: replace(demand, wanted=0, gpus=0) for stage, demand in demands_of(spec, tasks, asked).items()}
    demands["source"] = replace(demands["source"], wanted=math.inf)
    source = replace(asked.source, actors=allocate(Share(cpus), nodes, demands).count("source"))
    if asked.elastic and is_auto and source.actors > 1:
        source = replace(source, between=(1, source.actors))
    return _within(replace(asked, source=source, writer=writer), cpus)


def _within(pools: Pools, cpus: float) -> Pools:
    """Return the pools with so few CPUs for each actor that Ray Data, which cannot share a CPU, starts them all."""

    def used(*some: Pool) -> float:
        return sum(pool.actors * pool.cpus for pool in some)

    def scaled(pool: Pool, factor: float) -> Pool:
        return pool if factor >= 1 else replace(pool, cpus=countable(pool.cpus * factor))

    scoring = scoring_pools(pools)
    source = scaled(pools.source, max(0.5, (cpus - used(pools.writer, *scoring.values())) / used(pools.source)))
    sharing = {stage: pool for stage, pool in scoring.items() if pool.cpus <= 1}  # the others need theirs for threads
    left = cpus - used(pools.writer, *scoring.values()) + used(*sharing.values())
    factor = max(0.0, left) / used(source, *sharing.values())
    scoring |= {stage: scaled(pool, factor) for stage, pool in sharing.items()}
    return with_pools(replace(pools, source=scaled(source, factor)), scoring)


def countable(cpus: float) -> float:
    """Rounded down to the four digits that Ray counts in."""
    return int(cpus * 1e4 + 1e-6) / 1e4


def balanced_stages(spec: Spec, tasks: Sequence[Task], pools: Pools) -> set[str]:
    """The scoring stages that are sized by their cost, and with any of them `source`."""
    found = sized_by_cost(spec, tasks, pools) - {"writer"}
    return found if found - {"source"} else set()


def plan_on_cluster(spec: Spec, resources: Mapping[str, float], choices: Mapping[str, Choice] | None = None) -> Pools:
    """Pools for a cluster with these resources, in which the job keeps to its share (`resources.cpus`).

    Where it may grow, the stages have all actors that they are to have: those that find no room make it grow. Only the
    source actors, which would else take the first nodes for themselves, begin with what is there and become more.

    Raises:
        pipelines.job.preflight.Refused: it does not fit, however large the cluster gets.
    """
    cpus, gpus = largest(resources)
    share = min(cpus, spec.resources.cpus or cpus)
    pools = plan_pools(spec, share, gpus, choices)
    now, most = resources.get("CPU", 0.0), pools.source.actors
    if share <= now or spec.resources.source_actors is not None or most == 1:
        return pools
    others = [*pools.models.values(), pools.writer, *([pools.text] if pools.text else [])]
    left = now - sum(pool.actors * pool.cpus for pool in others)
    first = max(1, min(most, int(left / pools.source.cpus)))
    return replace(pools, source=replace(pools.source, actors=first, between=(1, most)))


@dataclass(frozen=True)
class GpuShare:
    """The GPUs that an executor may place models on. They follow the cluster, whose nodes come and go.

    Attributes:
        cpus: the job's. Jobs share GPUs as they share CPUs.
        taken: those that Ray gives to the stages whose actors and GPUs the spec both sets.
        least: those that the spec asks for in the other stages, which the job has whatever its share.
        place, coordinators: it is the executor of this one among so many coordinators.
    """

    cpus: float = math.inf
    taken: float = 0.0
    least: float = 0.0
    place: int = 0
    coordinators: int = 1

    @classmethod
    def of_job(cls, cpus: float | None, pools: Sequence[Pool]) -> "GpuShare":
        """The share of a job with these pools."""
        return cls(cpus or math.inf, gpus_placed_by_ray(pools), gpus_for([pool for pool in pools if pool.footprint]))

    def most(self, resources: Mapping[str, float]) -> float:
        """In a cluster with these resources, once it has grown as far as it may."""
        cpus, gpus = largest(resources)
        of_job = max(self.least, gpus * min(1.0, self.cpus / (cpus or 1)) - self.taken, 0.0)
        if self.coordinators == 1:
            return of_job
        each, rest = divmod(int(of_job + 1e-9), self.coordinators)
        return max(1, each + (self.place < rest))


def on_cards(
    spec: Spec, tasks: Sequence[Task], pools: Pools, resources: Mapping[str, float]
) -> tuple[Pools, list[str]]:
    """`with_footprints` in a cluster with these resources."""
    return with_footprints(spec, tasks, pools, largest(resources)[1])


def on_one_card(spec: Spec, tasks: Sequence[Task], pools: Pools, card_gb: float) -> tuple[Pools, list[str]]:
    """`on_one_gpu` under its released name."""
    return on_one_gpu(spec, tasks, pools, card_gb)


@dataclass(frozen=True)
class Load:
    """What is known of a pool.

    Attributes:
        cost: actor seconds per unit of work; the unit is the same for all pools.
        cpus, memory: of one actor.
        actors: how many it has.
        wanted: how many it has work for now.
        most: how many it can ever use.
    """

    cost: float
    cpus: float = 1.0
    memory: float = 0.0
    actors: int = 1
    wanted: float = math.inf
    most: float = math.inf


def targets(loads: Sequence[Load], cpus: float, memory: float = math.inf, *, overlap: bool = False) -> list[int]:
    """Actors per pool for the highest rate that fits; at least one each.

    `overlap`: an actor counts only for the time that it works, as where one operating system schedules them all.
    """
    rate = _allocated([Load(load.cost, load.cpus, load.memory) for load in loads], cpus, memory, overlap).rate
    return [int(max(1, min(math.ceil(rate * load.cost - 1e-6), load.most))) if load.cost else 1 for load in loads]


def next_sizes(loads: Sequence[Load], cpus: float, memory: float, *, overlap: bool = False) -> list[int]:
    """A step towards `targets`. A pool grows only while work waits for it, and shrinks only to make room for that."""
    allocation = _allocated(loads, cpus, memory, overlap)
    return [max(1, allocation.count(str(index))) for index in range(len(loads))]


def _allocated(loads: Sequence[Load], cpus: float, memory: float, overlap: bool) -> Allocation:
    busy = sum(load.cost * load.cpus for load in loads)
    demands, current = {}, []
    for stage, load in ((str(index), load) for index, load in enumerate(loads)):
        useful = math.ceil(load.cost * cpus / busy) if busy else 1
        demands[stage] = Demand(load.cpus, load.memory, most=load.most, wanted=min(load.wanted, useful), cost=load.cost)
        current += [Slot(stage, "")] * load.actors
    node = Node("", cpus if overlap else math.inf, memory=memory)  # actors overlap on a node that is all the job's
    return allocate(Share(cpus), [node], demands, current)
