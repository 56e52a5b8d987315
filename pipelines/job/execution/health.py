"""Tell a bad node from a bad video.

A failure that a node could have caused is tried again in another place: on another node, or for a model on another GPU.
If it succeeds there, the first place is blamed. One that is blamed often has its worker restarted, and is then set
aside for a while. If it fails there too, the failure is the video's.

A host that reboots returns as a new node, so its losses are counted by its name.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from pipelines.job.resources.nodes import RayNode
from workers.node_check import Finding

_RESTART_AT, _SET_ASIDE_AT = 2.0, 4.0  # blames. A success halves them, so a flaky server gets no node set aside
_ASIDE_S, _LONGEST_ASIDE_S = 300.0, 3600.0  # it doubles each time
_RECENT = 5  # a place is proven if one of its last results was a success
_MOST_OPINIONS = 5  # from places that are not proven
_UNSTABLE_AT, _LOSS_COUNTS_S = 3, 900.0  # a host that was lost so often within this time is unstable
_UNSTABLE = f"was lost {_UNSTABLE_AT} times within {_LOSS_COUNTS_S / 60:.0f} minutes"
_ALL_STAGES = ""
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


class _Aside(NamedTuple):
    reason: str
    until: float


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
        is_doubtful = reason == "fetch_failed" and "the server answers" not in message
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
    """

    def __init__(
        self,
        stages: Sequence[str],
        reads_inputs: bool,
        on_gpus: Collection[str],
        clock: Callable[[], float],
        warn: Callable[[str], None],
    ) -> None:
        self._stages, self._reads_inputs, self._clock, self._warn = stages, reads_inputs, clock, warn
        self._on_gpus = on_gpus
        self._lost_at: dict[str, deque[float]] = defaultdict(lambda: deque(maxlen=_UNSTABLE_AT))  # by host
        self.failures: Counter[str] = Counter()
        self.hosts: dict[str, str] = {}
        self.nodes: dict[str, RayNode] = {}
        self._findings: Mapping[str, Finding] | None = None
        self._blames: dict[tuple[str, str], float] = defaultdict(float)
        self._recent: dict[tuple[str, str], deque[bool]] = defaultdict(lambda: deque(maxlen=_RECENT))
        self._aside: dict[tuple[str, str], _Aside] = {}
        self._times_aside: Counter[tuple[str, str]] = Counter()
        self._named: set[tuple[str, str]] = set()

    def see(self, nodes: Iterable[RayNode], findings: Mapping[str, Finding] | None) -> None:
        """Take note of the cluster's nodes, and of the results of their checks."""
        before = self.nodes
        self.nodes, self._findings = {node.id: node for node in nodes}, findings
        for host in {node.host for node in before.values() if node.id not in self.nodes and not node.is_draining}:
            self._lost_at[host].append(self._clock())
        self.hosts |= {name: node.host for name, node in self.nodes.items()}
        for key in [key for key, aside in self._aside.items() if aside.until <= self._clock()]:
            del self._aside[key]
        for node in self.nodes.values():
            if self._is_unstable(node.host) and _UNSTABLE in self.problems_of(node.id):
                self._warn(f"{node.host} is set aside, and tried again later: {_UNSTABLE}")

    def is_checked(self, node: str) -> bool:
        """Return whether a node's check is over, or is not needed."""
        return self._findings is None or node in self._findings

    def problem(self, place: str, stage: str) -> str | None:
        """Return why a stage must not run in this place now. An unstable host keeps what no other can do."""
        if problem := self._fault(place, stage):
            return problem
        is_unstable = self._is_unstable(self.hosts.get(node_of(place), ""))
        return _UNSTABLE if is_unstable and self._has_stable_node(stage) else None

    def _is_unstable(self, host: str) -> bool:
        lost_at = self._lost_at.get(host, ())
        return len(lost_at) == _UNSTABLE_AT and self._clock() - min(lost_at) < _LOSS_COUNTS_S

    def _has_stable_node(self, stage: str) -> bool:
        able = (node for node in self.nodes.values() if (node.gpus if stage in self._on_gpus else node.cpus))
        return any(not self._is_unstable(node.host) and not self._fault(node.id, stage) for node in able)

    def _fault(self, place: str, stage: str) -> str | None:
        node = node_of(place)
        finding = (self._findings or {}).get(node, Finding())
        is_reader, is_writer = stage == self._stages[0], stage == self._stages[-1]
        problems = [
            finding.anything,
            finding.storing if is_reader or is_writer else None,
            finding.reading if is_reader and self._reads_inputs else None,
            "is about to be shut down" if node in self.nodes and self.nodes[node].is_draining else None,
        ]
        problems += [each.reason for key in ((node, stage), (place, _ALL_STAGES)) if (each := self._aside.get(key))]
        return next(filter(None, problems), None)

    def unfit(self, node: str) -> frozenset[str]:
        """Return the stages that must not run on a node now."""
        return frozenset(stage for stage in self._stages if self.problem(node, stage))

    def problems_of(self, node: str) -> list[str]:
        """Return all reasons for which a node or its GPUs are set aside."""
        of_node = [self.problem(node, stage) for stage in self._stages]
        places = [place for place, stage in self._aside if stage == _ALL_STAGES and node_of(place) == node]
        of_gpus = [f"GPU {place.partition('/')[2]} {self._aside[place, _ALL_STAGES].reason}" for place in places]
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
                self._warn(f"{self.name(place)} failed in stage {stage} where another succeeded: {reason}")
            self._blames[place, stage] += 1
            if self._blames[place, stage] >= _SET_ASIDE_AT:
                self._blames[place, stage] = _SET_ASIDE_AT - 1  # when it returns, one more blame is enough
                self.set_aside(place, stage, f"fails where others succeed ({reason})")
            elif self._blames[place, stage] >= _RESTART_AT:
                restart.add(worker)
        return restart

    def set_aside(self, place: str, stage: str, reason: str) -> None:
        """Keep a stage off a node, or all stages off a GPU, until it is tried again."""
        key = (place, stage if place == node_of(place) else _ALL_STAGES)
        if key in self._aside:
            return
        seconds = min(_LONGEST_ASIDE_S, _ASIDE_S * 2 ** self._times_aside[key])
        if not self._times_aside[key]:
            work = f" for stage {stage}" if key[1] else ""
            self._warn(f"{self.name(place)} is set aside{work}, and tried again later: {reason}")
        self._times_aside[key] += 1
        self._aside[key] = _Aside(reason, self._clock() + seconds)


def node_of(place: str) -> str:
    """Return the node of a place."""
    return place.partition("/")[0]
