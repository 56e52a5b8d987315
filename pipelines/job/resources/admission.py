"""Whether a job can run on some nodes at all. It can if the allocator finds a place for every stage."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

from curation.scoring.plan import Task, by_stage
from pipelines.errors import Refused
from pipelines.job.resources.allocate import allocate
from pipelines.job.resources.demands import (
    Demand,
    Pool,
    Pools,
    asked_pools,
    demands_of,
    does_not_fit,
    gpus_set_for,
    scoring_pools,
    with_pools,
    workers_of,
)
from pipelines.job.resources.nodes import Gpu, Node
from pipelines.job.resources.share import Share
from pipelines.spec import Spec


def admit(spec: Spec, tasks: Sequence[Task], nodes: Sequence[Node]) -> Pools:
    """Return the pools that the spec asks for.

    Raises:
        Refused: they would not fit on these nodes even if the job had them to itself.
    """
    pools = asked_pools(spec, tasks)
    keys = {stage: workers_of(spec, some)[0] for stage, some in by_stage(tasks).items()}
    _check_gpus({keys[stage]: pool for stage, pool in scoring_pools(pools).items() if pool.gpus}, nodes)
    share = Share(spec.resources.cpus or math.inf)
    every = demands_of(spec, tasks, pools)
    demands = {stage: replace(demand, wanted=0) for stage, demand in every.items() if not demand.footprint}
    if missing := allocate(share, nodes, demands).missing:
        demand = demands[missing[0]]
        cpus = min(share.cpus, sum(node.cpus for node in nodes))
        key = keys.get(missing[0])
        lower = f"{key}.cpus or {key}.actors" if key else "resources.source_cpus or resources.source_actors"
        raise Refused(
            f"too few CPUs: stage {missing[0]} needs {demand.least} x {demand.cpus:g}, the job may use {cpus:g}, and "
            f"the largest node has {max(node.cpus for node in nodes):g}; lower {lower}"
        )
    return pools


def least_cpus(demands: Mapping[str, Demand]) -> float:
    """Return the CPUs that a job must have to itself in order to run."""
    own = [demand for demand in demands.values() if not (demand.shares_cpus or demand.footprint)]
    return max(1.0, sum(demand.least * demand.cpus for demand in own))


def on_one_gpu(spec: Spec, tasks: Sequence[Task], pools: Pools, memory_gb: float) -> tuple[Pools, list[str]]:
    """Return the pools of a process that runs all stages with one GPU, and a warning for each that does not fit it."""
    sized = scoring_pools(pools)
    demands = {stage: Demand(footprint=pool.footprint) for stage, pool in sized.items() if pool.footprint}
    notes = []
    for stage in allocate(Share(), [Node("", 0, (Gpu("0", memory_gb),))], demands).missing:
        if (footprint := sized[stage].footprint) and not footprint.gpus:
            notes.append(does_not_fit(stage, workers_of(spec, by_stage(tasks)[stage])[0], footprint))
            sized[stage] = replace(sized[stage], footprint=None)
    return with_pools(pools, sized), notes


def _check_gpus(pools: Mapping[str, Pool], nodes: Sequence[Node]) -> None:
    """Refuse the GPUs that the spec sets, by their keys in it, if the cluster or its largest node has fewer."""
    needed, there = gpus_set_for(pools.values()), [len(node.gpus) for node in nodes]
    if needed > sum(there):
        named = ", ".join(f"{key} {pool.actors} x {pool.gpus:g}" for key, pool in pools.items())
        raise Refused(
            f"too few GPUs: the stages need {needed} ({named}), the cluster has {sum(there)}; lower their gpus"
        )
    for key, pool in pools.items():
        if pool.gpus > max(there):
            raise Refused(
                f"too few GPUs: {key}.gpus is {pool.gpus:g}, and no node has more than {max(there)}; lower it"
            )
