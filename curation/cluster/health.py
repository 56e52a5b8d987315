"""Tell a bad node from a bad video.

A failure that a node could have caused is tried again in another place: on another node, or for a model on another GPU.
If it succeeds there, the first place is blamed. One that is blamed often has its worker restarted, and is then set
aside for a while. If it fails there too, the failure is the video's.

An executor, and a job's Ray tasks, weigh their own failures by these rules. What they conclude goes into the job's
`HealthRecord`.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from curation.cluster.health_record import ALL_STAGES, LOSS_COUNTS_S, TASKS, UNSTABLE_AT, Fault, HealthRecord, Scope
from curation.cluster.nodes import Finding, RayNode

SLOW = 4.0
"""A node that takes so many times as long as the others, and holds up the end, is set aside."""
_RESTART_AT, _SET_ASIDE_AT = 2.0, 4.0  # blames. A success halves them, so a flaky server gets no node set aside
_RECENT = 5  # a place is proven if one of its last results was a success
_MOST_OPINIONS = 5  # from places that are not proven
_UNSTABLE = f"was lost {UNSTABLE_AT} times within {LOSS_COUNTS_S / 60:.0f} minutes"
_OF_ANY_SOURCE = ("internal_error", "cannot_write", "check_failed", "web_page")
_OF_STORED_SOURCE = ("missing", "unreadable", "fetch_failed", "damaged_archive", "zero_bytes")


class Failure(NamedTuple):
    """One attempt that has failed.

    Attributes:
        place: the ID of a node, or `NODE/INDEX` for one of its GPUs.
        worker: the name of the actor.
        is_certain: it is known to be the fault of the place.
    """

    stage: str
    place: str
    worker: str
    reason: str
    is_certain: bool = False


def doubt_about(kind: str, note: Mapping[str, Any]) -> str | None:
    """Return the failure in a worker's message, if its node could have caused it.

    What a web server has answered is the same for every node, so a dead link is not requested again.
    """
    if kind == "abort":
        return str(note["message"])
    if kind != "report":
        return None
    if "row" not in note:  # stored clips that cannot be read
        return note.get("reason")
    reason, message, uri = (note["row"].get(key) or "" for key in ("reason", "message", "source_uri"))
    if uri.lower().startswith(("http://", "https://")):
        is_doubtful = reason == "fetch_failed" and not note.get("is_servers_answer")
    else:
        is_doubtful = reason in _OF_STORED_SOURCE
    return f"{reason}: {message}" if is_doubtful or reason in _OF_ANY_SOURCE else None


class Health:
    """Which nodes and GPUs may run which stages.

    Args:
        stages: their names, with the reader first and the writer last.
        reads_inputs: whether the reader needs the job's input videos.
        on_gpus: the stages that need a GPU.

    Attributes:
        failures: by node, how many attempts have failed there.
        hosts: by node, its host name.
        record: one of its own, until it is given the job's.
    """

    def __init__(
        self,
        stages: Sequence[str],
        reads_inputs: bool,
        on_gpus: Collection[str],
        clock: Callable[[], float],
        warn: Callable[[str], None],
    ) -> None:
        self._stages, self._reads_inputs, self._warn = stages, reads_inputs, warn
        self._on_gpus = on_gpus
        self.record = HealthRecord(clock)
        self.failures: Counter[str] = Counter()
        self.hosts: dict[str, str] = {}
        self.nodes: dict[str, RayNode] = {}
        self._findings: Mapping[str, Finding] | None = None
        self._cleared: Collection[str] = ()
        self._blames: dict[tuple[str, str], float] = defaultdict(float)
        self._recent: dict[tuple[str, str], deque[bool]] = defaultdict(lambda: deque(maxlen=_RECENT))
        self._named: set[tuple[str, str]] = set()

    def see(
        self, nodes: Iterable[RayNode], findings: Mapping[str, Finding] | None, cleared: Collection[str] = ()
    ) -> None:
        """Take note of the cluster's nodes, of the results of their checks, and of those that a run waits for."""
        self._cleared = cleared
        self.nodes, self._findings = {node.id: node for node in nodes}, findings
        self.record.see(self.nodes.values())
        self.hosts |= {name: node.host for name, node in self.nodes.items()}
        for node in self.nodes.values():
            if self.record.is_unstable(node.host) and _UNSTABLE in self.problems_of(node.id):
                self._warn(f"{node.host} is set aside, and tried again later: {_UNSTABLE}")

    def is_checked(self, node: str) -> bool:
        """Return whether a node's check is over, or is not needed."""
        return self._findings is None or node in self._findings

    def problem(self, place: str, stage: str) -> str | None:
        """Return why a stage must not run in this place now. An unstable host keeps what no other can do."""
        if problem := self._fault(place, stage):
            return problem
        is_unstable = self.record.is_unstable(self.hosts.get(node_of(place), ""))
        return _UNSTABLE if is_unstable and self._has_stable_node(stage) else None

    def _has_stable_node(self, stage: str) -> bool:
        able = (node for node in self.nodes.values() if (node.gpus if stage in self._on_gpus else node.cpus))
        return any(not self.record.is_unstable(node.host) and not self._fault(node.id, stage) for node in able)

    def _fault(self, place: str, stage: str) -> str | None:
        node = node_of(place)
        finding = (self._findings or {}).get(node, Finding())
        is_reader, is_writer = stage == self._stages[0], stage == self._stages[-1]
        problems = [
            finding.anything,
            finding.storing if is_reader or is_writer else None,
            finding.reading if is_reader and self._reads_inputs else None,
            "is about to be shut down" if node in self.nodes and self.nodes[node].is_draining else None,
            "is left to a training run" if node in self._cleared else None,
        ]
        problems += [self.record.reason(Scope(node, stage)), self.record.reason(Scope(place, ALL_STAGES))]
        return next(filter(None, problems), None)

    def unfit(self, node: str) -> frozenset[str]:
        """Return the stages that must not run on a node now."""
        return frozenset(stage for stage in self._stages if self.problem(node, stage))

    def problems_of(self, node: str) -> list[str]:
        """Return all reasons for which a node or its GPUs are set aside."""
        of_node = [self.problem(node, stage) for stage in self._stages]
        of_gpus = []
        for (place, work), verdict in self.record.in_force().items():
            if work == ALL_STAGES and node_of(place) == node:
                of_gpus.append(f"GPU {place.partition('/')[2]} {verdict.reason}")
        return list(dict.fromkeys(filter(None, [*of_node, *of_gpus])))

    def name(self, place: str) -> str:
        """Return a place as a person knows it."""
        node, _, gpu = place.partition("/")
        return self.hosts.get(node, "a node") + (f", GPU {gpu}," if gpu else "")

    def succeeded(self, place: str, stage: str) -> None:
        self._recent[place, stage].append(True)
        self._blames[place, stage] /= 2

    def is_final(self, failures: Sequence[Failure], has_other_place: bool) -> bool:
        """Count the last of an item's failures, and return whether it is to be stored as the item's own."""
        last = failures[-1]
        recent = self._recent[last.place, last.stage]
        is_proven = any(recent)
        recent.append(False)
        self.failures[node_of(last.place)] += 1
        opinions = len({each.place for each in failures if not each.is_certain})
        is_confirmed = not last.is_certain and opinions >= (2 if is_proven else _MOST_OPINIONS)
        return is_confirmed or not has_other_place

    def blame(self, failures: Iterable[Failure], winner: str) -> Collection[str]:
        """What has failed in these places has succeeded in another. Returns the names of the workers to restart."""
        restart = set()
        for stage, place, worker, reason, _ in failures:
            if place == winner or self.problem(place, stage):
                continue
            if (place, stage) not in self._named:
                self._named.add((place, stage))
                self._warn(f"{self.name(place)} failed in {_work(stage)} where another succeeded: {reason}")
            self._blames[place, stage] += 1
            if self._blames[place, stage] >= _SET_ASIDE_AT:
                self._blames[place, stage] = _SET_ASIDE_AT - 1  # when it returns, one more blame is enough
                self.set_aside(place, stage, f"fails where others succeed ({reason})")
            elif self._blames[place, stage] >= _RESTART_AT:
                restart.add(worker)
        return restart

    def set_aside_as_slow(self, place: str, stage: str, slowness: float) -> None:
        self.set_aside(place, stage, f"took {slowness:.0f} times as long as the others")

    def set_aside(self, place: str, stage: str, reason: str, fault: Fault = Fault.UNRELIABLE) -> None:
        """Keep a stage off a node, or all stages off a GPU, until it is tried again."""
        scope = Scope(place, stage if place == node_of(place) else ALL_STAGES)
        if self.record.set_aside(scope, fault, reason):
            work = f" for {_work(stage)}" if scope.work else ""
            self._warn(f"{self.name(place)} is set aside{work}, and tried again later: {reason}")


def _work(stage: str) -> str:
    return stage if stage == TASKS else f"stage {stage}"


def node_of(place: str) -> str:
    """Return the node of a place."""
    return place.partition("/")[0]
