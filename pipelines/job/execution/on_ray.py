"""The Ray executor: a pool of actors for each stage, with a bounded queue before it.

Plain actors, not Ray Data: its graph needs all inputs up front, does not say which block was lost, and takes none
back for another attempt. Here an actor has one item at a time, so a process that dies costs that item alone. Segments
stay in Ray's object store and go to an actor on their own node if one is idle; the driver sees only references.
"""

import math
import queue
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any
from uuid import uuid4

import pyarrow as pa
import ray
from ray.exceptions import RayError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from pipelines.job.errors import Refused
from pipelines.job.execution.balance import Load, next_sizes
from pipelines.job.execution.executor import Event, Outcome, Stage
from pipelines.job.execution.growth import largest
from workers import watchdog
from workers.ledger import Ledger
from workers.on_ray import Worker
from workers.source import SourceActor

_TICK_S = 0.5
_IDLE_S = 15.0  # then an actor beyond its pool's minimum ends
_STARVED_S = 45.0  # a stage that has no actor for so long gets the CPUs of another's
_STARTS = 3  # per actor, before a stage whose actors die while they load ends the job
_HALF_LIFE_S = 1800.0  # of the measured costs: a corpus changes along its list
_PAYS_OFF = 3.0  # a pool grows once its work, done and waiting, takes so many times as long as starting an actor
_HEADROOM = 0.5  # square-root staffing: a few long items stall a small pool, and all other pools then wait for it
_SLOT_CPUS = 0.9  # the least that an actor reserves if it has a CPU to itself
_PEAK = 1.5  # memory at work against memory between two items
_VERDICT_S = 60.0  # that a node has to say why a worker died


@dataclass(eq=False)
class _Actor:
    pool: "_Pool"
    handle: Any
    cpus: float
    node: str | None = None  # None until Ray has placed it
    item: str | None = None
    working_since: float | None = None  # in a step; up to then, its time is in its pool's `busy_s`
    since: float = field(default_factory=time.monotonic)
    name: str = field(default_factory=lambda: uuid4().hex)  # of its watchdog


@dataclass(eq=False)
class _Pool:
    stage: Stage
    arguments: Any
    least: int
    most: int
    following: "_Pool | None"
    actors: set[_Actor] = field(default_factory=set)
    idle: list[_Actor] = field(default_factory=list)
    paused: deque[_Actor] = field(default_factory=deque)  # in the middle of an item, until the next queue has room
    waiting: deque[tuple[str, Any, str | None]] = field(default_factory=deque)  # item, block, the block's node
    loaded: bool = False
    failed_starts: int = 0
    busy_s: float = 0.0  # of all actors together
    segments: float = 0.0  # that they finished in this time
    start_s: float = 0.0
    memory: float = 0.0  # bytes of one actor; 0 until one has finished a segment
    measured_at: float = -math.inf

    @property
    def held_back(self) -> bool:
        after = self.following
        return after is not None and len(after.waiting) >= len(self.actors) + len(after.actors)


def _room(stages: Sequence[Stage], most_cpus: float) -> tuple[Sequence[Stage], float, float, bool]:
    """The stages, the CPUs and bytes that the job may use, and whether their actors may overlap on a CPU."""
    there, first = ray.cluster_resources(), stages[0].pool
    cpus = min(most_cpus, largest(there)[0])
    # A reader has a little less than a CPU, for the writers' sake. The actor that takes its place must fit there.
    slot = max(first.cpus, _SLOT_CPUS) if stages[0].balanced else math.inf
    stages = [
        replace(each, pool=replace(each.pool, cpus=slot)) if each.balanced and slot < each.pool.cpus <= 1 else each
        for each in stages
    ]
    alone = sum(node["Alive"] for node in ray.nodes()) == 1 and cpus == there.get("CPU")
    memory = there.get("memory", math.inf) * cpus / there["CPU"] if there.get("CPU") else math.inf
    return stages, cpus, memory, alone


def _count_work(actor: _Actor) -> None:
    if actor.working_since is not None:
        now = time.monotonic()
        actor.pool.busy_s, actor.working_since = actor.pool.busy_s + now - actor.working_since, now


def _stuck(pool: _Pool) -> int:
    """Actors that have found no node for a long time."""
    now = time.monotonic()
    return sum(actor.node is None and now - actor.since > _STARVED_S for actor in pool.actors)


def _note_memory(pool: _Pool, answer: "Future[int]") -> None:
    with suppress(RayError):
        pool.memory = max(pool.memory, _PEAK * answer.result())


def _verdict(actor: _Actor) -> watchdog.Verdict | None:
    """Why its watchdog has killed an actor. None if it died otherwise, or if its node is lost."""
    if actor.node is None or actor.pool.stage.limits is None:
        return None
    there = NodeAffinitySchedulingStrategy(actor.node, soft=False)
    ask = ray.remote(num_cpus=0, max_retries=0, scheduling_strategy=there)(watchdog.verdict)
    try:
        found: watchdog.Verdict | None = ray.get(ask.remote(actor.name), timeout=_VERDICT_S)
    except RayError:
        return None
    return found


class RayExecutor:
    """An `Executor` on the Ray that is connected. No item starts before every stage has loaded its models."""

    def __init__(
        self,
        stages: Sequence[Stage],
        items: int,
        cpus: float | None = None,
        observe: Callable[[str, int, float], None] = lambda *_: None,
        ledger: Any = None,
    ) -> None:
        """Start the actors.

        Args:
            items: how many there will be, at most.
            cpus: what pools that grow must keep to, together.
            observe: is told each stage's name, the length of its queue and its GPUs, about twice a second.
            ledger: a `workers.ledger.Ledger`, if the caller has one.
        """
        here = NodeAffinitySchedulingStrategy(ray.get_runtime_context().get_node_id(), soft=False)
        self._ledger = ledger or Ledger.options(scheduling_strategy=here).remote()  # type: ignore[attr-defined]
        self._worker = ray.remote(enable_task_events=False)(Worker)  # or the driver reports every step to the GCS
        self._cpus, self._observe = cpus or math.inf, observe
        self._answers: queue.SimpleQueue[tuple[_Actor, Callable[..., None], Future[Any]]] = queue.SimpleQueue()
        self._open: Counter[str] = Counter()  # of each item, the blocks that wait or are worked on
        self._outcomes: dict[str, Outcome] = {}
        self._events: list[Event] = []
        self._resized_at, self._left = time.monotonic(), items
        self._pools: list[_Pool] = []
        stages, self._budget, self._memory, self._overlap = _room(stages, self._cpus)
        for stage in reversed(stages):  # readers last: they take the CPUs that the others leave
            least, most = stage.pool.between or (stage.pool.actors, stage.pool.actors)
            most = max(1, min(most, items)) if stage is stages[0] else most
            arguments = (*stage.arguments, self._ledger) if issubclass(stage.actor, SourceActor) else stage.arguments
            pool = _Pool(stage, ray.put(arguments), min(least, most), most, next(iter(self._pools), None))
            self._pools.insert(0, pool)
            self._add(pool, min(stage.pool.actors, most))
        self._readers = stages[0].pool.between or (stages[0].pool.actors, stages[0].pool.actors)  # least and most
        self.capacity = self._readers[1]

    def expect(self, items: int) -> None:
        self._left += items
        readers = self._pools[0]
        if not readers.stage.balanced:  # such a pool follows `_left`
            readers.most = max(readers.most, min(self.capacity, self._left))
            readers.least = min(self._readers[0], readers.most)

    def has_room(self) -> bool:
        readers = self._pools[0]
        return all(pool.loaded for pool in self._pools) and len(readers.waiting) < len(readers.actors)

    def submit(self, item: str, block: pa.Table) -> None:
        self._open[item] += 1
        self._pools[0].waiting.append((item, block, None))

    def wait(self) -> list[Event]:
        self._dispatch()
        with suppress(queue.Empty):
            self._take(*self._answers.get(timeout=_TICK_S))
            while True:
                self._take(*self._answers.get_nowait())
        self._dispatch()  # before the driver turns to the events
        if time.monotonic() - self._resized_at >= _TICK_S:
            self._resize()
        events, self._events = self._events, []
        return events

    def close(self) -> None:
        for pool in self._pools:
            while pool.actors:  # a second call must not reach Ray, which may have ended
                ray.kill(pool.actors.pop().handle)

    def _dispatch(self) -> None:
        for pool in reversed(self._pools):
            while pool.paused and not pool.held_back:
                self._step(pool.paused.popleft(), None)
            while pool.waiting and pool.idle and not pool.held_back:
                item, block, node = pool.waiting.popleft()
                actor = next((each for each in reversed(pool.idle) if node in (None, each.node)), pool.idle[-1])
                pool.idle.remove(actor)
                actor.item = item
                self._step(actor, block)

    def _step(self, actor: _Actor, block: Any) -> None:
        actor.working_since = time.monotonic()
        answer, segment = actor.handle.step.remote(block)
        self._expect(actor, answer, partial(self._stepped, segment=segment))

    def _expect(self, actor: _Actor, answer: Any, then: Callable[..., None]) -> None:
        # Callbacks, because `ray.wait` costs time for every actor at every call.
        answer.future().add_done_callback(lambda future: self._answers.put((actor, then, future)))

    def _take(self, actor: _Actor, then: Callable[..., None], future: "Future[Any]") -> None:
        if actor not in actor.pool.actors:
            return
        _count_work(actor)
        actor.working_since = None
        try:
            result = future.result()
        except RayError as error:
            self._failed(actor, error, starting=then != self._rest and actor.item is None)
        else:
            then(actor, result)

    def _placed(self, actor: _Actor, node: str) -> None:
        actor.node, actor.since = node, time.monotonic()
        stage = actor.pool.stage
        loading = actor.handle.load.remote(stage.actor, actor.pool.arguments, stage.limits, actor.name)
        self._expect(actor, loading, self._loaded)

    def _loaded(self, actor: _Actor, problem: str | None) -> None:
        if problem is not None:
            raise Refused(problem)
        actor.pool.loaded, actor.pool.failed_starts = True, 0
        actor.pool.start_s = time.monotonic() - actor.since + _TICK_S
        self._rest(actor)

    def _stepped(self, actor: _Actor, result: tuple[list[Any], bool, bool], segment: Any) -> None:
        (said, has_segment, finished), item = result, str(actor.item)
        self._events += [Event(*each) for each in said]
        if has_segment and actor.pool.following is not None:
            self._open[item] += 1
            actor.pool.following.waiting.append((item, segment, actor.node))
        actor.pool.segments += has_segment
        if has_segment and actor.pool.stage.balanced and time.monotonic() - actor.pool.measured_at > _IDLE_S:
            actor.pool.measured_at = time.monotonic()
            actor.handle.memory.remote().future().add_done_callback(partial(_note_memory, actor.pool))
        if finished:
            self._rest(actor)
        else:
            actor.pool.paused.append(actor)

    def _failed(self, actor: _Actor, error: RayError, starting: bool) -> None:
        pool = actor.pool
        pool.failed_starts += starting
        if pool.failed_starts >= _STARTS * len(pool.actors):
            why = str(error).strip().splitlines()[-1][:300]
            raise Refused(f"the workers of stage {pool.stage.name} end while they start; is memory short? ({why})")
        if actor.item is not None:
            self._outcomes[actor.item] = "crashed"
            if isinstance(error, RayTaskError):  # its input was lost with a node; the actor is well
                self._rest(actor)
                return
            self._outcomes[actor.item] = _verdict(actor) or "crashed"
        self._remove(actor)
        self._add(pool, 1)
        for each in self._pools:  # if a node is lost, its idle actors must not cost further items an attempt
            for other in [other for other in each.idle if other.node == actor.node]:
                each.idle.remove(other)
                self._expect(other, other.handle.node.remote(), self._rest)

    def _rest(self, actor: _Actor, _: object = None) -> None:
        self._release(actor)
        actor.since = time.monotonic()
        if actor.pool.stage.balanced and len(actor.pool.actors) > actor.pool.most:
            self._remove(actor)
        else:
            actor.pool.idle.append(actor)

    def _release(self, actor: _Actor) -> None:
        """The actor is through with its block. The item ends with its last one."""
        item, actor.item = actor.item, None
        if item is None:
            return
        self._open[item] -= 1
        if not self._open[item]:
            del self._open[item]
            outcome = self._outcomes.pop(item, "done")
            if outcome == "crashed" and item in ray.get(self._ledger.overdue.remote()):
                outcome = "timeout"
            self._left -= outcome == "done"
            self._events.append(Event(outcome, item, {}))

    def _add(self, pool: _Pool, number: int) -> None:
        size = pool.stage.pool
        for _ in range(number):
            options: dict[str, Any] = {"num_cpus": size.cpus, "num_gpus": size.gpus}
            if size.cpus < _SLOT_CPUS and not size.gpus:  # several on one node would leave it no room for a last actor
                options["scheduling_strategy"] = "SPREAD"
            if pool.stage.balanced and self._overlap and self._free_cpus() < size.cpus:
                options["num_cpus"] = 0
            if pool.memory and any(each.node for each in pool.actors):  # so that large models spread over the nodes
                options["memory"] = int(pool.memory)
            actor = _Actor(pool, self._worker.options(**options).remote(), options["num_cpus"])
            pool.actors.add(actor)
            self._expect(actor, actor.handle.node.remote(), self._placed)

    def _remove(self, actor: _Actor) -> None:
        ray.kill(actor.handle)
        for actors in (actor.pool.actors, actor.pool.idle, actor.pool.paused):
            if actor in actors:
                actors.remove(actor)
        if actor.item is not None:
            self._outcomes.setdefault(actor.item, "moved")
        self._release(actor)

    def _resize(self) -> None:
        """Add actors where work waits, and end idle ones."""
        now = time.monotonic()
        passed, self._resized_at = now - self._resized_at, now
        for pool in self._pools:
            self._observe(pool.stage.name, len(pool.waiting), len(pool.actors) * pool.stage.pool.gpus)
        if starved := [pool for pool in self._pools if not any(each.node for each in pool.actors)]:
            self._make_room(starved[0], now)
            return
        self._balance(passed)
        for pool in reversed(self._pools):
            unplaced = [each for each in pool.actors if each.node is None]
            spare = [each for each in (unplaced or pool.idle) if now - each.since > _IDLE_S]
            wanted = pool.least - len(pool.actors)
            if pool.stage.balanced and not pool.stage.pool.between:
                continue
            if not pool.waiting or pool.held_back:
                for actor in spare[: max(0, -wanted)]:
                    self._remove(actor)
            elif all(each.item is not None for each in pool.actors) and not pool.stage.balanced:
                free = self._cpus - sum(len(each.actors) * each.stage.pool.cpus for each in self._pools)
                fit = free / pool.stage.pool.cpus + 1e-9
                wanted = max(wanted, int(min(len(pool.waiting), len(pool.actors), pool.most - len(pool.actors), fit)))
            self._add(pool, wanted)

    def _free_cpus(self) -> float:
        return self._budget - sum(actor.cpus for pool in self._pools for actor in pool.actors) + 1e-6

    def _balance(self, passed_s: float) -> None:
        """Measure what a segment costs in each balanced pool, and move CPUs to those that hold up the others."""
        pools = [pool for pool in self._pools if pool.stage.balanced]
        kept = 0.5 ** (passed_s / _HALF_LIFE_S)
        for pool in pools:
            for actor in pool.actors:
                _count_work(actor)
            pool.busy_s, pool.segments = kept * pool.busy_s, kept * pool.segments
        # The last fraction of a node's CPUs takes no actor. One that waits for it must not stop its pool from growing.
        stuck = {pool: _stuck(pool) if pool is not self._pools[0] else 0 for pool in self._pools}
        loads = [self._load(pool, len(pool.actors) - stuck[pool]) for pool in pools]
        fixed = sum((stuck[each] if each in pools else len(each.actors)) * each.stage.pool.cpus for each in self._pools)
        sizes = next_sizes(loads, self._budget - fixed, self._memory, overlap=self._overlap)
        for pool, size in zip(pools, sizes, strict=True):
            pool.most = size + stuck[pool]
            surplus = max(0, len(pool.actors) - pool.most)  # those at work end after their item
            for actor in [*(each for each in pool.actors if each.node is None), *pool.idle][:surplus]:
                self._remove(actor)
        for pool in reversed(pools):
            room = math.inf if self._overlap else self._free_cpus() / pool.stage.pool.cpus
            if pool.memory:
                room = min(room, (self._memory - sum(len(each.actors) * each.memory for each in pools)) / pool.memory)
            self._add(pool, int(min(pool.most - len(pool.actors), room)))

    def _load(self, pool: _Pool, actors: int) -> Load:
        reads, cost = pool is self._pools[0], pool.busy_s / max(1.0, pool.segments)
        behind = not pool.held_back and all(each.item is not None for each in pool.actors if each.node)
        worth_it = reads or (pool.memory and pool.busy_s + cost * len(pool.waiting) > _PAYS_OFF * pool.start_s)
        placed = sum(each.node is not None for each in pool.actors)
        wanted = placed + min(len(pool.waiting), placed if reads else math.inf) if behind and worth_it else actors
        # On a small machine the models reserve a token amount of CPU, and use as much as a reader.
        cpus = max(pool.stage.pool.cpus, 1.0 if self._overlap else min(1.0, self._pools[0].stage.pool.cpus))
        cost *= 1 + _HEADROOM / math.sqrt(max(1, actors))
        return Load(cost, cpus, pool.memory, actors, wanted, max(1, self._left) if reads else math.inf)

    def _make_room(self, starved: _Pool, now: float) -> None:
        """After the loss of a node the other stages may hold all CPUs, and would wait for this one for ever."""
        if any(now - each.since < _STARVED_S for each in starved.actors):
            return
        for actor in starved.actors:
            actor.since = now
        size = starved.stage.pool
        said = f"stage {starved.stage.name} waits for a node with {size.cpus:g} free CPUs and {size.gpus:g} free GPUs"
        self._events.append(Event("warning", "", {"warnings": [said]}))
        for pool in self._pools:
            placed = sorted((each for each in pool.actors if each.node), key=lambda each: each.item is not None)
            if placed:  # those that wait would take the room first
                for actor in [*pool.actors.difference(placed), *placed[: len(placed) > 1]]:
                    self._remove(actor)
