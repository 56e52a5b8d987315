"""How busy the stages and GPUs of a job are, and what holds the job up.

A running job writes its last half minute into progress.json. The totals stay in usage.json, for the report.
"""

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass, field, replace
from typing import Any, Literal

from pydantic import TypeAdapter, ValidationError

from curation.plural import plural
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, NewerFormat, parse_record

NAME = "usage.json"
SizedBy = Literal["cpus", "gpus", "spec", "server"]
"""What sets a stage's number of actors: the balancer on CPUs or on GPUs, the spec, or the limit of a server."""

STALLED_S = 120.0
"""After so long without progress, an item is shown with its worker's stack."""
MOST_STALLS = 5

_RECENT_S = 30.0
_SATURATED = 0.9  # readers pause whenever a later stage is behind, so those that hardly pause are the bottleneck
_GPUS_FULL = 0.75
_UNUSED = 0.3  # if nothing is busier, the workers are not what the job waits for
_STARVED = 0.25  # of its time at work that a GPU stage may wait for its inputs


@dataclass
class Totals:
    """Sums over a stage's actors.

    Attributes:
        actor_s: for which they were ready; `busy_s`: of that, at work; `waited_s`: of that, waiting for prefetch.
        gpu_s: the time of GPUs. Actors that work on one card at once divide it.
        clips, places: what the batches held, and what they could have.
        tokens: those that chat servers wrote, in the `wall_s` for which the stage was ready.
    """

    actor_s: float = 0.0
    busy_s: float = 0.0
    waited_s: float = 0.0
    cpu_s: float = 0.0
    gpu_s: float = 0.0
    segments: float = 0.0
    clips: float = 0.0
    places: float = 0.0
    tokens: float = 0.0
    wall_s: float = 0.0

    def add_batch(self, clips: int, places: float, cpu_s: float, waited_s: float) -> None:
        self.clips += clips
        self.places += places
        self.cpu_s += cpu_s
        self.waited_s += waited_s

    def plus(self, other: Totals, sign: int = 1) -> Totals:
        return Totals(*(mine + sign * theirs for mine, theirs in zip(astuple(self), astuple(other), strict=True)))


@dataclass
class StageUsage:
    """A stage at one moment, with its totals up to then.

    Attributes:
        key: of its resources in the spec.
        queue: the videos or segments that wait before it.
    """

    name: str
    key: str
    sized_by: SizedBy
    actors: int
    gpus: float
    queue: int
    totals: Totals

    @property
    def busy(self) -> float:
        """The fraction of their time that its actors were at work."""
        return min(1.0, self.totals.busy_s / self.totals.actor_s) if self.totals.actor_s > 0 else 0.0

    @property
    def fill(self) -> float | None:
        """Of its batches; None for a stage that takes one segment at a time."""
        return self.totals.clips / self.totals.places if self.totals.places > 0 else None

    @property
    def starved(self) -> float:
        """The fraction of its time at work in which its model waited for the CPU."""
        return min(1.0, self.totals.waited_s / self.totals.busy_s) if self.totals.busy_s > 0 else 0.0

    @property
    def gpu_used_s(self) -> float:
        return self.totals.gpu_s * (1 - self.starved)


@dataclass
class NodeUsage:
    """What runs on a node: the actors of each stage, and the stages on each of its GPUs.

    Attributes:
        failures: the attempts that have failed there for a reason that a node can cause.
        set_aside: why it, or one of its GPUs, gets no work of some stage.
    """

    name: str
    actors: dict[str, int] = field(default_factory=dict)
    gpus: dict[str, list[str]] = field(default_factory=dict)
    failures: int = 0
    set_aside: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        parts = [", ".join(f"{number} {stage}" for stage, number in self.actors.items())]
        parts += [f"GPU {gpu}: {' + '.join(stages)}" for gpu, stages in sorted(self.gpus.items())]
        if self.failures:
            parts.append(f"{self.failures} failed attempt{'s' if self.failures > 1 else ''}")
        parts += [f"SET ASIDE for some work: {reason}" for reason in self.set_aside]
        return "; ".join(filter(None, parts))


@dataclass
class Stall:
    """An item that has made no progress for so many seconds. `stack` is that of its worker."""

    item: str
    stage: str
    host: str
    seconds: float = 0.0
    stack: str = ""

    def __str__(self) -> str:
        return f"No progress for {self.seconds / 60:.0f} min in stage {self.stage} on {self.host}: {self.item}"


@dataclass
class Usage:
    """A job's stages and nodes.

    Attributes:
        cpus, gpus: the job's share of what the cluster has.
        gpu_s: the time of those GPUs, used or not.
    """

    stages: list[StageUsage] = field(default_factory=list)
    nodes: list[NodeUsage] = field(default_factory=list)
    cpus: float = 0.0
    gpus: float = 0.0
    gpu_s: float = 0.0
    stalls: list[Stall] = field(default_factory=list)

    @property
    def gpu_used_s(self) -> float:
        return min(self.gpu_s, sum(stage.gpu_used_s for stage in self.stages))

    @property
    def gpu_busy(self) -> float:
        """The fraction of the GPUs' time that was used."""
        return self.gpu_used_s / self.gpu_s if self.gpu_s > 0 else 0.0

    @property
    def tokens_per_s(self) -> float:
        """Those that the chat servers write together."""
        return sum(stage.totals.tokens / stage.totals.wall_s for stage in self.stages if stage.totals.wall_s > 0)

    def since(self, earlier: Usage) -> Usage:
        """With the totals of the time in between."""
        return _with_totals(self, earlier, -1)

    def after(self, earlier: Usage) -> Usage:
        """With the totals of an earlier pass added, and the stages that only ran in that one."""
        names = {stage.name for stage in self.stages}
        both = _with_totals(self, earlier, 1)
        only_earlier = [stage for stage in earlier.stages if stage.name not in names]
        troubled = [replace(node, actors={}, gpus={}) for node in earlier.nodes if node.failures or node.set_aside]
        stages = [*both.stages[:1], *only_earlier, *both.stages[1:]]
        return replace(both, stages=stages, nodes=_by_name([*self.nodes, *troubled]))

    @property
    def bottleneck(self) -> StageUsage | None:
        """The stage that the others wait for; None if all of them wait."""
        loads = [(self.gpu_busy if self._fills_gpus(each) else each.busy, each.totals.gpu_s) for each in self.stages]
        if not loads or max(loads)[0] < _UNUSED:
            return None
        readers, *later = self.stages
        if readers.busy >= _SATURATED:
            return readers
        if any(stage.queue and stage.busy >= _UNUSED for stage in later):  # the readers pause for one of these
            return later[loads[1:].index(max(loads[1:]))]
        return self.stages[loads.index(max(loads))]

    def advice(self) -> str:
        """One sentence that names the bottleneck and what would relieve it."""
        on_gpus = [stage for stage in self.stages if stage.totals.gpu_s > 0]
        most_used = max(on_gpus, key=lambda stage: stage.totals.gpu_s, default=None)
        if most_used is not None and most_used.starved > _STARVED:
            waits = f"its GPUs wait for frames {_percent(most_used.starved)} of the time"
            return f"Decoding for {most_used.name} is the bottleneck: {waits}; {self._more_cpus(most_used.key)}."
        if (stage := self.bottleneck) is None:
            if not any(each.totals.busy_s for each in self.stages):
                return "No stage is at work: the job is loading its models, or waits for nodes."
            return "No stage is a bottleneck: the workers wait for the driver, or too few videos are left to fill them."
        busy = f"Stage {stage.name} is the bottleneck, at work {_percent(stage.busy)} of the time"
        if self._fills_gpus(stage):
            part = _percent(stage.totals.gpu_s / (sum(each.totals.gpu_s for each in on_gpus) or 1))
            said = f"The GPUs are the bottleneck, and {stage.name} takes {part} of their time"
            return f"{said}; more GPUs, a smaller model or a gate before it would speed the job up."
        if stage.sized_by == "gpus":
            return f"{busy}; it gets idle GPUs if their memory holds it, and the work that is left is worth a load."
        if stage.sized_by == "server" and stage.starved > _STARVED:
            waits = f"it waits for frames {_percent(stage.starved)} of the time"
            return f"Decoding for the chat servers is the bottleneck: {waits}; more CPUs would speed the job up."
        if stage.sized_by == "server":
            limits = f"unless models.chat.requests or {stage.key}.actors limits the requests"
            return f"The chat servers are the bottleneck; more servers would speed the job up, {limits}."
        if stage.name == "writer":
            return f"{busy}; faster storage would speed the job up."
        if stage.sized_by == "spec" and stage.key:
            return f"{busy}; raise {stage.key}.actors, or set it to auto."
        return f"{busy}; {self._more_cpus()}."

    def gpu_words(self, is_recent: bool = False) -> str:
        """How much of the GPUs' time was used."""
        if is_recent:
            return f"{plural(float(format(self.gpus, '.3g')), 'GPU')}, in use {_percent(self.gpu_busy)} of the time."
        used_h, idle_h = self.gpu_used_s / 3600, (self.gpu_s - self.gpu_used_s) / 3600
        return f"GPU hours: {used_h:,.2f} used ({_percent(self.gpu_busy)}), {idle_h:,.2f} idle."

    def server_words(self) -> str:
        """The throughput of the chat servers."""
        return f"Chat servers: {self.tokens_per_s:,.0f} tokens written per second."

    def rows(self) -> list[Sequence[str]]:
        """A table of the stages for people, with its header first."""
        rows: list[Sequence[str]] = [("stage", "actors", "GPUs", "at work", "batch fill", "queue")]
        for stage in self.stages:
            gpus = f"{stage.gpus:.3g}" if stage.gpus else ""
            fill = "" if stage.fill is None else _percent(stage.fill)
            rows.append((stage.name, str(stage.actors), gpus, _percent(stage.busy), fill, str(stage.queue)))
        return rows

    def lines(self, with_stacks: bool = False) -> list[str]:
        """All of a recent usage, for a terminal."""
        rows = self.rows()
        first, *widths = (max(map(len, column)) for column in zip(*rows, strict=True))
        table = ["  ".join([name.ljust(first), *map(str.rjust, cells, widths)]) for name, *cells in rows]
        gpus = [self.gpu_words(is_recent=True)] if self.gpu_s else []
        servers = [self.server_words()] if self.tokens_per_s else []
        stalls = [f"{stall}\n{stall.stack}" if with_stacks else str(stall) for stall in self.stalls]
        return [
            *table,
            "",
            *(f"{node.name}: {node}" for node in self.nodes),
            "",
            *gpus,
            *servers,
            self.advice(),
            *stalls,
        ]

    def _fills_gpus(self, stage: StageUsage) -> bool:
        """Whether it competes for GPUs that are all in use. Then the stage that takes most of them is to blame."""
        return stage.sized_by == "gpus" and self.gpu_busy >= _GPUS_FULL

    def _more_cpus(self, key: str = "") -> str:
        # For each segment, because the early stages are ahead of the later ones.
        done = [stage for stage in self.stages if stage.totals.segments > 0]
        cpu_s = sum(stage.totals.cpu_s / stage.totals.segments for stage in done)
        gpu_s = sum(stage.gpu_used_s / stage.totals.segments for stage in done)
        if gpu_s <= 0 or not self.gpus:
            return "more CPUs would speed the job up"
        cores = cpu_s / gpu_s
        has = self.cpus / self.gpus
        if key and cores <= has:
            return f"raise {key}.cpus, the threads that prepare its batches"
        return f"about {max(cores, has + 1):.0f} CPU cores per GPU would fill the GPUs, and the job has {has:.3g}"


_JSON = TypeAdapter(Usage)


def _percent(fraction: float) -> str:
    return f"{100 * fraction:.0f} %"


def _with_totals(usage: Usage, other: Usage, sign: int) -> Usage:
    theirs = {stage.name: stage.totals for stage in other.stages}
    stages = [replace(each, totals=each.totals.plus(theirs.get(each.name, Totals()), sign)) for each in usage.stages]
    return replace(usage, stages=stages, gpu_s=usage.gpu_s + sign * other.gpu_s)


def side_by_side(usages: Iterable[Usage]) -> Usage:
    """The usage of a job, from those of its coordinators."""
    usages = list(usages)
    total, stages = Usage(), dict[str, StageUsage]()
    for usage in usages:
        total = Usage([], [], total.cpus + usage.cpus, total.gpus + usage.gpus, total.gpu_s + usage.gpu_s)
        for stage in usage.stages:
            so_far = stages.get(stage.name) or replace(stage, actors=0, gpus=0.0, queue=0, totals=Totals())
            stages[stage.name] = replace(
                so_far,
                actors=so_far.actors + stage.actors,
                gpus=so_far.gpus + stage.gpus,
                queue=so_far.queue + stage.queue,
                totals=replace(so_far.totals.plus(stage.totals), wall_s=max(so_far.totals.wall_s, stage.totals.wall_s)),
            )
    nodes = _by_name(node for usage in usages for node in usage.nodes)
    stalls = sorted((stall for usage in usages for stall in usage.stalls), key=lambda stall: -stall.seconds)
    return replace(total, stages=list(stages.values()), nodes=nodes, stalls=stalls[:MOST_STALLS])


def _by_name(nodes: Iterable[NodeUsage]) -> list[NodeUsage]:
    """Add up what is said of the same node."""
    found: dict[str, NodeUsage] = {}
    for node in nodes:
        merged = found.setdefault(node.name, NodeUsage(node.name))
        merged.actors |= {name: merged.actors.get(name, 0) + number for name, number in node.actors.items()}
        merged.gpus |= node.gpus
        merged.failures += node.failures
        merged.set_aside += [reason for reason in node.set_aside if reason not in merged.set_aside]
    return list(found.values())


class UsageLog:
    """The usage of the pass that a job is in. Any thread may ask."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._read: Callable[[], Usage] | None = None
        self._seen: deque[tuple[float, Usage]] = deque()

    def follow(self, read: Callable[[], Usage]) -> None:
        """A pass begins, whose usage so far this function returns."""
        with self._lock:
            self._read, self._seen = read, deque([(time.monotonic(), Usage())])

    def end_pass(self) -> Usage | None:
        """Return its totals; None if no stage has started."""
        with self._lock:
            read, self._read = self._read, None
            return usage if read is not None and (usage := read()).stages else None

    def recent(self) -> Usage | None:
        """That of the last half minute; None between passes."""
        with self._lock:
            if self._read is None or not (usage := self._read()).stages:
                return None
            self._seen.append((time.monotonic(), usage))
            while time.monotonic() - self._seen[1][0] > _RECENT_S:
                self._seen.popleft()
            return usage.since(self._seen[0][1])


def parse_usage(data: Any) -> Usage | None:
    """A usage from its JSON form; None where there is none, or it cannot be understood."""
    try:
        return _JSON.validate_python(data)
    except ValidationError:
        return None


def read_usage(storage: Storage) -> Usage | None:
    """The totals of the dataset's runs on Ray or on a GPU."""
    try:
        return _read_totals(storage)
    except NewerFormat:  # they are only shown
        return None


def _read_totals(storage: Storage) -> Usage | None:
    try:
        return parse_record(Usage, storage.read(NAME), storage.url(NAME))
    except FileNotFoundError, DamagedRecord:
        return None


def add_usage(storage: Storage, usage: Usage) -> None:
    """Add a pass to the dataset's totals. They are only shown, so a full disk is left for the job to report."""
    with suppress(OSError):
        before = _read_totals(storage) or Usage()
        storage.write(NAME, _JSON.dump_json(replace(usage, stalls=[]).after(before), indent=1))
