"""The nodes of a cluster, with their sizes and their health.

Ray does not say what its autoscaler may add, so the head declares it with two custom resources:

    ray start --head --resources='{"clipmill_most_cpus": 802, "clipmill_most_gpus": 8}'
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

MOST_CPUS, MOST_GPUS = "clipmill_most_cpus", "clipmill_most_gpus"


class Gpu(NamedTuple):
    """A GPU, or the `fraction` of one that a job holds. `speed` is relative to the GPU that the costs are for."""

    id: str
    memory_gb: float = math.inf
    speed: float = 1.0
    fraction: float = 1.0


@dataclass(frozen=True)
class Node:
    """One machine.

    Attributes:
        id: None stands for all nodes that an autoscaler has yet to add.
        memory: the bytes that the job's actors may take.
        taken_cpus: those of its CPUs that other jobs have reserved.
        unfit: the stages that must not run on it.
    """

    id: str | None
    cpus: float
    gpus: tuple[Gpu, ...] = ()
    memory: float = math.inf
    taken_cpus: float = 0.0
    unfit: frozenset[str] = frozenset()


def total(nodes: Iterable[Mapping[str, float]]) -> Counter[str]:
    """Add up the resources of nodes, as Ray names them."""
    resources: Counter[str] = Counter()
    for node in nodes:
        resources.update(node)
    return resources


def largest(resources: Mapping[str, float]) -> tuple[float, float]:
    """Return the CPUs and GPUs that a cluster has or may come to have, from its resources as Ray names them."""
    cpus = max(resources.get("CPU", 0.0), resources.get(MOST_CPUS, 0.0))
    return cpus, max(resources.get("GPU", 0.0), resources.get(MOST_GPUS, 0.0))


def nodes_of(described: Iterable[Mapping[str, float]]) -> list[Node]:
    """Return idle nodes with these resources, and last what the autoscaler may add to them."""
    described = list(described)
    nodes = [_node(str(index), each.get("CPU", 0.0), each.get("GPU", 0.0)) for index, each in enumerate(described)]
    present = total(described)
    cpus, gpus = largest(present)
    return [*nodes, _node(None, cpus - present["CPU"], gpus - present["GPU"])]


def _node(name: str | None, cpus: float, gpus: float) -> Node:
    return Node(name, cpus, tuple(Gpu(f"{name}/{index}") for index in range(int(gpus))))
