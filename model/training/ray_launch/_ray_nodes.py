"""How many ranks a Ray cluster has room for now, and which of its nodes a run avoids."""

import logging
from collections.abc import Mapping
from typing import NamedTuple

from curation.cluster.health_record import Fault, HealthRecord, Scope
from curation.cluster.nodes import RayNode

log = logging.getLogger("clipmill.train")
_TRAINING = "training runs"


class Placement(NamedTuple):
    """`avoided`: the IDs of nodes that get no rank."""

    workers: int
    avoided: frozenset[str] = frozenset()


class Room:
    """The room for a run's ranks. Ray's scheduler places them.

    Ray Train has a range of workers too, but it changes their number by killing them, without a checkpoint.

    Args:
        each: the resources of one rank.
    """

    def __init__(self, least: int, most: int, each: Mapping[str, float]) -> None:
        self._least, self._most, self._each = least, most, each
        self._ceiling = most
        self._health = HealthRecord()
        self._nodes: list[RayNode] = []

    def see(self, nodes: list[RayNode]) -> None:
        """Take note of the live nodes."""
        known = {node.id for node in self._nodes}
        added = sum(self._ranks_on(node) for node in nodes if node.id not in known)
        self._ceiling = min(self._most, self._ceiling + added)
        self._nodes = nodes
        self._health.see(nodes)

    def placement(self) -> Placement:
        """Use all the room there is. Suspect nodes are used only if the run cannot do without them."""
        suspects = frozenset(self._health.suspects())
        usable = [node for node in self._nodes if not node.is_draining]
        trusted = sum(self._ranks_on(node) for node in usable if node.id not in suspects)
        if trusted < self._least:
            return Placement(self._least)
        return Placement(min(trusted, self._ceiling), suspects)

    def ask_for_fewer(self, workers: int) -> None:
        """Note that so many were not to be had, as when another run holds some."""
        self._ceiling = (self._least + workers) // 2

    def with_free(self, workers: int) -> int:
        """Return how many ranks a run that has so many could have, with what nobody uses now."""
        suspects = self._health.suspects()
        usable = [node for node in self._nodes if not node.is_draining and node.id not in suspects]
        free = sum(self._ranks_in({"CPU": node.free_cpus, "GPU": node.free_gpus}) for node in usable)
        return min(self._most, workers + free, sum(map(self._ranks_on, usable)))

    def ask_for_more(self, workers: int) -> None:
        """Note that so many are to be had, as when a job has ended."""
        self._ceiling = max(self._ceiling, workers)

    def set_aside(self, host: str, reason: str) -> bool:
        """Avoid a host for a while, and for longer each time. Returns False if the run cannot do without it."""
        for node in self._nodes:
            if node.host == host:
                self._health.set_aside(Scope(node.id, _TRAINING), Fault.UNRELIABLE, reason)
        is_avoided = any(node.host == host and node.id in self.placement().avoided for node in self._nodes)
        if is_avoided:
            log.warning("%s is set aside for now", host)
        return is_avoided

    def is_alive(self, node_id: str) -> bool:
        return any(node.id == node_id for node in self._nodes)

    def is_draining(self, node_id: str) -> bool:
        """Return whether Ray has announced the node's end, as it does on a notice of pre-emption."""
        return any(node.id == node_id and node.is_draining for node in self._nodes)

    def _ranks_on(self, node: RayNode) -> int:
        return self._ranks_in(node.resources)

    def _ranks_in(self, resources: Mapping[str, float]) -> int:
        return int(min(resources.get(name, 0.0) // amount for name, amount in self._each.items()))
