"""The one record of which nodes a job keeps work off, and why. Its actors, tasks and coordinators all go by it.

It lasts as long as the job. A coordinator is another process, so it has a replica, and exchanges `verdicts` with the
driver. The rules by which a node comes to be set aside are in `curation.cluster.health`.
"""

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from enum import Enum, auto
from typing import NamedTuple

from curation.cluster.nodes import Finding, RayNode

ALL_STAGES = ""
TASKS = "Ray tasks"  # no stage has a space in its name
UNSTABLE_AT, LOSS_COUNTS_S = 3, 900.0  # a host that was lost so often within this time is unstable
_ASIDE_S, _LONGEST_ASIDE_S = 300.0, 3600.0  # it doubles each time


class Fault(Enum):
    UNRELIABLE = auto()
    """It fails, or is much slower, at work that others do well. So it is not trusted with tasks either."""
    CANNOT_START = auto()
    """It lacks the weights or the memory for one more actor, which says nothing about other work."""


class Scope(NamedTuple):
    """`place`: the ID of a node, or `NODE/INDEX` for one of its GPUs. `work`: a stage, `ALL_STAGES` or `TASKS`."""

    place: str
    work: str


class Verdict(NamedTuple):
    """`times`: how often this scope has been set aside. Of two verdicts, that tells the newer one."""

    fault: Fault
    reason: str
    times: int
    until: float


class HealthRecord:
    """Any thread may use it.

    Attributes:
        findings: by node, the result of its check.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.findings: dict[str, Finding] = {}
        self._clock, self._lock = clock, threading.RLock()
        self._nodes: dict[str, RayNode] = {}
        self._verdicts: dict[Scope, Verdict] = {}
        self._lost_at: dict[str, dict[str, float]] = defaultdict(dict)  # by host, and then by node

    def see(self, nodes: Iterable[RayNode]) -> None:
        """Take note of the live nodes. A host that reboots returns as a new node, so its losses count by its name."""
        with self._lock:
            before, self._nodes = self._nodes, {node.id: node for node in nodes}
            now = self._clock()
            for node in before.values():
                if node.id not in self._nodes and not node.is_draining:
                    self._lost_at[node.host][node.id] = now
            for node in self._nodes.values():  # another thread's list may have been older than this node
                self._lost_at[node.host].pop(node.id, None)

    def is_unstable(self, host: str) -> bool:
        """Return whether a host was lost often of late. Its nodes that were lost together count once."""
        with self._lock:
            losses = {at for at in self._lost_at[host].values() if self._clock() - at < LOSS_COUNTS_S}
        return len(losses) >= UNSTABLE_AT

    def set_aside(self, scope: Scope, fault: Fault, reason: str) -> bool:
        """Keep this work off this place until it is tried again. Returns whether that is the first time."""
        with self._lock:
            if self.reason(scope):
                return False
            times = self._times(scope)
            seconds = min(_LONGEST_ASIDE_S, _ASIDE_S * 2**times)
            self._verdicts[scope] = Verdict(fault, reason, times + 1, self._clock() + seconds)
        return not times

    def reason(self, scope: Scope) -> str | None:
        """Return why this work is kept off this place now."""
        verdict = self._verdicts.get(scope)
        return verdict.reason if verdict and verdict.until > self._clock() else None

    def in_force(self) -> dict[Scope, Verdict]:
        with self._lock:
            return {scope: verdict for scope, verdict in self._verdicts.items() if self.reason(scope)}

    def suspects(self) -> set[str]:
        """Return the nodes that get tasks and coordinators only if no other can take them."""
        unreliable = {scope.place for scope in self.verdicts()}
        return {node.id for node in self._nodes.values() if node.id in unreliable or self.is_unstable(node.host)}

    def verdicts(self) -> dict[Scope, Verdict]:
        """Return what a replica is to `adopt`. Their `until` counts from now, because machines' clocks differ."""
        shared = {}
        for scope, verdict in self.in_force().items():
            if verdict.fault is Fault.UNRELIABLE:
                shared[scope] = verdict._replace(until=verdict.until - self._clock())
        return shared

    def adopt(self, verdicts: Mapping[Scope, Verdict]) -> None:
        """Take over a replica's newer verdicts. Coordinators that blame each other's nodes must leave one in use."""
        with self._lock:
            for scope, verdict in verdicts.items():
                if verdict.times > self._times(scope) and self._has_other_node(scope):
                    self._verdicts[scope] = verdict._replace(until=verdict.until + self._clock())

    def _times(self, scope: Scope) -> int:
        return self._verdicts[scope].times if scope in self._verdicts else 0

    def _has_other_node(self, scope: Scope) -> bool:
        for node in self._nodes.values():
            is_able = node.cpus and not node.is_draining and not self.findings.get(node.id, Finding()).problem
            if is_able and node.id != scope.place and not self.reason(Scope(node.id, scope.work)):
                return True
        return False
