"""What the driver knows of a job's actors on Ray, of their pools, and of the GPUs that they are on."""

import math
import time
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Any
from uuid import uuid4

from pipelines.job.execution._queue import Block, Queue
from pipelines.job.execution.executor import Stage
from pipelines.report.usage import Totals
from workers.on_ray import Reserved

_LEAST_BATCHES = 2  # in a full queue


def now() -> float:
    """The clock of the executor and its reconciler."""
    return time.monotonic()


@dataclass
class Cost:
    """Seconds, and the segments and bytes finished in them. All fade, since a corpus changes along its list."""

    seconds: float = 0.0
    segments: float = 0.0
    bytes: float = 0.0

    @property
    def each_s(self) -> float:
        return self.seconds / max(1.0, self.segments)

    def add(self, seconds: float, segments: float = 0.0, size: float = 0.0) -> None:
        self.seconds, self.segments, self.bytes = self.seconds + seconds, self.segments + segments, self.bytes + size

    def fade(self, kept: float) -> None:
        self.seconds, self.segments, self.bytes = kept * self.seconds, kept * self.segments, kept * self.bytes


@dataclass(eq=False)
class HeldGpu:
    """A `workers.on_ray.CardHolder`.

    Attributes:
        index: in the order in which the GPUs were asked for.
        avoids: the nodes that the request excludes.
        reserved: None until Ray has found it a GPU.
        planned: the stages that are to have an actor on it.
        used_at: when it last had work, or was asked for.
    """

    handle: Any
    fraction: float
    index: int
    avoids: frozenset[str]
    reserved: Reserved | None = None
    planned: tuple[str, ...] = ()
    actors: list[Actor] = field(default_factory=list)
    used_at: float = field(default_factory=now)
    counted_at: float = field(default_factory=now)

    @property
    def id(self) -> str:
        """Its place, as `health` names it."""
        return f"{self.reserved.node}/{self.reserved.devices}" if self.reserved else ""

    @property
    def batches(self) -> int:
        """Those that its actors have at the moment."""
        return sum(len(actor.batches) for actor in self.actors)

    def count_work(self) -> None:
        """Divide its time since the last call among the actors at work, as the GPU does."""
        before, self.counted_at = self.counted_at, now()
        working = [actor for actor in self.actors if actor.batches]
        for actor in working:
            seconds = (self.counted_at - before) / len(working)
            actor.gpu_s += math.ceil(self.fraction) * seconds
            actor.pool.totals.gpu_s += self.fraction * seconds
            self.used_at = self.counted_at


@dataclass(eq=False)
class Actor:
    """One worker.

    Attributes:
        cpus: that it has reserved.
        node: where it runs or is to run. None until Ray has found it one, if it is Ray's choice.
        is_placed: its process has started.
        batches: the blocks that it has, as they were sent. A reader keeps its source until the last segment.
        working_since: in a step; up to then, its time is in its pool's counts.
        gpu_s: its part of its GPU's time, since it last finished a batch.
        is_warm: it has finished a batch. The first one also pays for loading and tuning kernels.
        leaving_since: from then on it takes no batch, and ends once it has none.
        has_failed: with its last batch.
        answered_at: when it last got work, or told of progress.
        upcoming: the waiting source that a reader fetches meanwhile.
        name: of its watchdog.
    """

    pool: ActorPool
    handle: Any
    cpus: float
    gpu: HeldGpu | None = None
    node: str | None = None
    batches: list[list[Block]] = field(default_factory=list)
    working_since: float | None = None
    gpu_s: float = 0.0
    is_placed: bool = False
    is_loading: bool = False
    is_loaded: bool = False
    is_warm: bool = False
    leaving_since: float | None = None
    has_failed: bool = False
    answered_at: float = 0.0
    upcoming: Block | None = None
    since: float = field(default_factory=now)
    name: str = field(default_factory=lambda: uuid4().hex)

    @property
    def place(self) -> str:
        """Its GPU, or else its node."""
        return self.gpu.id if self.gpu else str(self.node)

    @property
    def is_leaving(self) -> bool:
        return self.leaving_since is not None

    def count_work(self) -> None:
        """Bring the counts up to date. Call it before `batches` changes."""
        if self.gpu is not None:
            self.gpu.count_work()
        if self.working_since is not None:
            before, self.working_since = self.working_since, now()
            self.pool.cost.add(self.working_since - before)
            self.pool.node_costs[str(self.node)].add(self.working_since - before)
            self.pool.totals.busy_s += self.working_since - before


@dataclass(eq=False)
class ActorPool:
    """The actors of a stage, and its queue.

    Attributes:
        doubted: the blocks that have failed, and wait for an actor in another place.
        ready: the actors that would take another batch.
        paused: in the middle of an item, until the next queue has room.
        batches: how many its actors have.
        cost, node_costs: the time of its actors, in all and by node.
        cpu_cost: their CPU time, where they report it.
        recent_cpu_s: the same, of about the last minute.
        gpu_costs: the time of the GPUs that they are on, by node.
        memory: bytes of one actor; 0 until one has finished a segment.
        start_s: the shortest time in which an actor has loaded.
        behind_at: when a batch last found no actor.
        full_until: it does not grow before then, because a further actor could not load.
        alone_until: its failures are not tried elsewhere before then, because no other place got an actor.
    """

    stage: Stage
    arguments: Any
    least: int
    most: float
    following: ActorPool | None
    waiting: Queue
    doubted: list[Block] = field(default_factory=list)
    actors: set[Actor] = field(default_factory=set)
    ready: list[Actor] = field(default_factory=list)
    paused: deque[Actor] = field(default_factory=deque)
    batches: int = 0
    loaded: bool = False
    failed_starts: Counter[str] = field(default_factory=Counter)
    cost: Cost = field(default_factory=Cost)
    node_costs: dict[str, Cost] = field(default_factory=lambda: defaultdict(Cost))
    cpu_cost: Cost = field(default_factory=Cost)
    recent_cpu_s: float = 0.0
    gpu_costs: dict[str, Cost] = field(default_factory=dict)
    totals: Totals = field(default_factory=Totals)
    start_s: float = 0.0
    memory: float = 0.0
    measured_at: float = -math.inf
    behind_at: float = -math.inf
    full_until: float = -math.inf
    alone_until: float = -math.inf

    @property
    def held_back(self) -> bool:
        """Whether the next queue is full. GPUs often finish their batches together, and it must take that burst."""
        if (after := self.following) is None:
            return False
        on_gpus = sum(len(pool.actors) for pool in (self, after) if pool.stage.prefetch_threads)
        return after.waiting.is_full(len(self.actors) + len(after.actors), _LEAST_BATCHES + on_gpus // 2)

    @property
    def is_on_gpus(self) -> bool:
        return self.stage.uses_gpus

    @property
    def placed(self) -> list[Actor]:
        return [actor for actor in self.actors if actor.is_placed and not actor.is_leaving]


# ----------------------------------------------------------------------------------------------------------------------
# Which of a stage's actors gets the next batch.


def has_room(actor: Actor) -> bool:
    """Whether it takes another batch."""
    if actor.is_leaving or any(batch[0].alone for batch in actor.batches):
        return False
    return len(actor.batches) < actor.pool.stage.batches_held


def able_actors(pool: ActorPool, is_full: bool) -> list[Actor]:
    """Return the actors that may take the next batch of the queue."""
    able = pool.ready
    if len(pool.doubted) > len(pool.actors):  # an actor that fails at once is always free, and would drain the queue
        able = [actor for actor in able if not actor.has_failed]
    if pool.stage.prefetch_threads:
        # A busy actor gets only full batches: until it is free, more clips may arrive.
        takes_second = is_full and not pool.waiting.first.alone
        able = [actor for actor in able if (takes_second or not actor.batches) and not _gives_way(actor)]
    return able


def best_of(actors: Sequence[Actor], node: str | None, gpu_nodes: Collection[str]) -> Actor:
    """Return the actor for a block that is on this node."""
    if actors[0].gpu is not None:
        # The first of equal GPUs, so that those which are not needed stay idle and can be given back.
        return min(actors, key=lambda actor: (actor.gpu.batches, actor.gpu.index) if actor.gpu else (0, 0))
    if actors[0].pool.stage.prefetch_threads:
        return min(actors, key=lambda actor: (len(actor.batches), actor.node != node))
    if node is None:  # a source: CPUs beside a GPU are kept for preparing its batches
        return next((actor for actor in reversed(actors) if actor.node not in gpu_nodes), actors[-1])
    return next((actor for actor in reversed(actors) if actor.node == node), actors[-1])


def _gives_way(actor: Actor) -> bool:
    """A GPU divides its time equally. So a stage leaves it to one that has fewer other GPUs, while that is behind."""
    return any(
        other.batches
        and len(other.pool.actors) < len(actor.pool.actors)
        and other.pool.waiting.has_batch()
        and not other.pool.held_back
        for other in (actor.gpu.actors if actor.gpu else ())
    )
