"""Clusters that grow: what they may come to have, and pools that begin with what is there.

Ray does not say what its autoscaler may add, so the head does, with two custom resources:

    ray start --head --resources='{"clipmill_most_cpus": 896, "clipmill_most_gpus": 8}'
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from curation.scoring.plan import Task
from curation.weights.registry import Choice
from pipelines.job.execution.pools import Pools, pools_for
from pipelines.job.spec import Spec

MOST_CPUS, MOST_GPUS = "clipmill_most_cpus", "clipmill_most_gpus"


def largest(resources: Mapping[str, float]) -> tuple[float, float]:
    """CPUs and GPUs that a cluster has or may come to have, from its resources as Ray names them."""
    cpus = max(resources.get("CPU", 0.0), resources.get(MOST_CPUS, 0.0))
    return cpus, max(resources.get("GPU", 0.0), resources.get(MOST_GPUS, 0.0))


def plan_on_cluster(spec: Spec, resources: Mapping[str, float], choices: Mapping[str, Choice] | None = None) -> Pools:
    """Pools for a cluster with these resources, in which the job keeps to its share (`resources.cpus`).

    Where it may grow, the stages have all actors that they are to have: those that find no room make it grow. Only the
    source actors, which would else take the first nodes for themselves, begin with what is there and become more.

    Raises:
        pipelines.job.preflight.Refused: it does not fit, however large the cluster gets.
    """
    return _pools_on_cluster(spec, spec.scoring_tasks(choices), resources)


def _pools_on_cluster(spec: Spec, tasks: Sequence[Task], resources: Mapping[str, float]) -> Pools:
    cpus, gpus = largest(resources)
    share = min(cpus, spec.resources.cpus or cpus)
    pools = pools_for(spec, tasks, share, gpus)
    now, most = resources.get("CPU", 0.0), pools.source.actors
    if share <= now or spec.resources.source_actors is not None or most == 1:
        return pools
    others = [*pools.models.values(), pools.writer, *([pools.text] if pools.text else [])]
    left = now - sum(pool.actors * pool.cpus for pool in others)
    first = max(1, min(most, int(left / pools.source.cpus)))
    return replace(pools, source=replace(pools.source, actors=first, between=(1, most)))
