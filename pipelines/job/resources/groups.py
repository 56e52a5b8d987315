"""How jobs make room for placement groups. That is how Ray Train asks for the workers of `clipmill train --ray`.

A group needs all that it asks for, and each of its bundles needs one node. Smaller shares alone could leave the free
GPUs on other nodes than the free CPUs. So while a group waits, the jobs leave whole nodes.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from curation.cluster.nodes import RayNode
from pipelines.job.resources.nodes import largest, total
from pipelines.job.resources.share import Claim, Need, Share, shares

Bundles = Sequence[Mapping[str, float]]


class Group(NamedTuple):
    """A placement group, and the IDs of the nodes that it has. It has none while it waits."""

    bundles: Bundles
    nodes: frozenset[str] = frozenset()


class Division(NamedTuple):
    """What each job may use, and the IDs of the nodes that all jobs leave."""

    shares: dict[str, Share]
    cleared: frozenset[str] = frozenset()


def divide(jobs: Mapping[str, Claim], groups: Mapping[str, Group], nodes: Sequence[RayNode]) -> Division:
    """Divide the cluster. Groups keep what they have, and get more only beside the least needs of the jobs."""
    placed = {name: _claim(name, group.bundles) for name, group in groups.items() if group.nodes}
    waiting = {name: _claim(name, group.bundles) for name, group in groups.items() if not group.nodes}
    cpus, gpus = largest(total(node.resources for node in nodes))
    given = shares({**placed, **jobs, **waiting}, cpus, gpus) if waiting else {}
    granted = {name: claim for name, claim in waiting.items() if _is_met(claim, given[name])}
    if not granted:
        return Division(shares({**placed, **jobs}, cpus, gpus))

    taken = {node for group in groups.values() for node in group.nodes}
    free = [node for node in nodes if node.id not in taken and not node.is_draining]
    spare = total(node.resources for node in nodes)
    spare.subtract(total(bundle for name in placed for bundle in groups[name].bundles))
    spare.subtract(_least_needs(jobs))
    first = next(iter(granted))
    cleared, left = _clear(groups[first].bundles, free, spare)

    granted[first] = _claim(first, left)
    cpus -= sum(node.cpus for node in cleared)
    gpus -= sum(node.gpus for node in cleared)
    return Division(shares({**placed, **jobs, **granted}, cpus, gpus), frozenset(node.id for node in cleared))


def _claim(name: str, bundles: Bundles) -> Claim:
    asked = total(bundles)
    cpus, gpus = (Need(asked[key], asked[key], asked[key]) for key in ("CPU", "GPU"))
    return Claim(cpus, gpus, name)


def _is_met(claim: Claim, share: Share) -> bool:
    return share.cpus >= claim.cpus.least and share.gpus >= claim.gpus.least


def _least_needs(jobs: Mapping[str, Claim]) -> Counter[str]:
    """A job needs a CPU also before it knows its stages."""
    return total({"CPU": max(1.0, claim.cpus.least), "GPU": claim.gpus.least} for claim in jobs.values())


def _clear(bundles: Bundles, nodes: Sequence[RayNode], spare: Counter[str]) -> tuple[list[RayNode], Bundles]:
    """Return the nodes to leave, as far as they can be spared, and the bundles that these do not hold."""
    cleared = []
    for node in sorted(nodes, key=lambda node: (-_held(bundles, node), node.gpus, node.id)):
        held = _held(bundles, node)
        if held and node.cpus <= spare["CPU"] and node.gpus <= spare["GPU"]:
            cleared.append(node)
            spare.subtract(node.resources)
            bundles = bundles[held:]
    return cleared, bundles


def _held(bundles: Bundles, node: RayNode) -> int:
    """Return how many of the first bundles fit on an empty node."""
    used: Counter[str] = Counter()
    for count, bundle in enumerate(bundles):
        used.update(bundle)
        if used["CPU"] > node.cpus or used["GPU"] > node.gpus:
            return count
    return len(bundles)
