"""The Ray executor: a pool of actors for each stage, with a bounded queue before it.

Plain actors, not Ray Data: its graph needs all inputs up front, does not say which block was lost, and takes none
back for another attempt. Here a scoring actor gets batches of segments from any videos. If it dies, each of those
segments is tried alone, so the death costs one item. Segments stay in Ray's object store, and go to an actor on their
own node where there is a choice; the driver sees only references.
"""

import math
import queue
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

import pyarrow as pa
import ray
from ray.exceptions import RayError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from pipelines.job.errors import Refused
from pipelines.job.execution._actors import Actor, ActorPool, Cost, now
from pipelines.job.execution._balancer import IDLE_S, Balancer, in_slots
from pipelines.job.execution._crew import RayCrew
from pipelines.job.execution._meter import Meter
from pipelines.job.execution._queue import Block, Queue, places_for
from pipelines.job.execution.executor import Event, Outcome, Stage
from pipelines.job.execution.gpus import GpuShare
from pipelines.report.usage import Usage
from workers import watchdog
from workers.ledger import Ledger
from workers.on_ray import Scored
from workers.source import SourceActor
from workers.wire import Size

_TICK_S = 0.5
_LOOK_S = 2.0  # between two looks at the cluster's nodes
_STARTS = 3  # per actor, before a stage whose actors die while they load ends the job
_PEAK = 1.5  # memory at work against memory between two items
_VERDICT_S = 60.0  # that a node has to say why a worker died


def _note_memory(pool: ActorPool, answer: "Future[int]") -> None:
    with suppress(RayError):
        pool.memory = max(pool.memory, _PEAK * answer.result())


def _verdict(actor: Actor) -> watchdog.Verdict | None:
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
    """An `Executor` on the Ray that is connected. No item starts before every stage has loaded its models.

    Attributes:
        usage: what its stages have done so far, as of the last two seconds.
    """

    def __init__(
        self,
        stages: Sequence[Stage],
        items: int,
        cpus: float | None = None,
        observe: Callable[[str, int, float], None] = lambda *_: None,
        ledger: Any = None,
        *,
        gpus: GpuShare | None = None,
    ) -> None:
        """Start the actors.

        Args:
            items: how many there will be, at most.
            cpus: what pools that grow must keep to, together.
            observe: is told each stage's name, the length of its queue and its GPUs, every two seconds.
            ledger: a `workers.ledger.Ledger`, if the caller has one.
            gpus: by default the same fraction of the cluster's as of its CPUs.
        """
        here = NodeAffinitySchedulingStrategy(ray.get_runtime_context().get_node_id(), soft=False)
        self._ledger = ledger or Ledger.options(scheduling_strategy=here).remote()  # type: ignore[attr-defined]
        self._observe = observe
        self._answers: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._open: Counter[str] = Counter()  # of each item, the blocks that wait or are worked on
        self._outcomes: dict[str, Outcome] = {}
        self._suspects: set[str] = set()  # items that have killed a worker, until they end well
        self._events: list[Event] = []
        self._pools: list[ActorPool] = []
        for stage in reversed(stages):
            least, most = stage.pool.between or (stage.pool.actors, stage.pool.actors)
            most = max(1, min(most, items)) if stage is stages[0] else most
            arguments = (*stage.arguments, self._ledger) if issubclass(stage.actor, SourceActor) else stage.arguments
            following, fitted = next(iter(self._pools), None), in_slots(stage, stages[0])
            pool = ActorPool(fitted, ray.put(arguments), min(least, most), most, following, Queue(stage.batch))
            self._pools.insert(0, pool)
        self._crew = RayCrew(self._answers, self._started, self._ended, self._events.append)
        gpus = gpus or GpuShare.of_job(cpus, [stage.pool for stage in stages])
        self._balancer = Balancer(self._pools, self._crew, cpus or math.inf, gpus, items)
        self._meter, self.usage = Meter(self._pools, self._balancer), Usage()
        self._resized_at = self._looked_at = now()
        self._look()
        for pool in reversed(self._pools):  # readers last: they take the CPUs that the others leave
            if not pool.is_on_cards:
                self._balancer.add(pool, min(pool.stage.pool.actors, pool.most))
        self._readers = stages[0].pool.between or (stages[0].pool.actors, stages[0].pool.actors)  # least and most
        self.capacity = self._readers[1]

    def expect(self, items: int) -> None:
        self._balancer.items_left += items
        readers = self._pools[0]
        if not readers.stage.balanced:  # such a pool follows `items_left`
            readers.most = max(readers.most, min(self.capacity, self._balancer.items_left))
            readers.least = min(self._readers[0], readers.most)

    def has_room(self) -> bool:
        readers = self._pools[0]
        return all(pool.loaded for pool in self._pools) and len(readers.waiting) < len(readers.actors)

    def submit(self, item: str, block: pa.Table) -> None:
        self._open[item] += 1
        self._pools[0].waiting.add(Block(item, block))

    def wait(self) -> list[Event]:
        self._dispatch(has_all=True)  # the caller has submitted what it has
        with suppress(queue.Empty):
            self._answers.get(timeout=_TICK_S)()
            while True:
                self._answers.get_nowait()()
        self._dispatch(has_all=False)  # before the driver turns to the events
        if now() - self._looked_at >= _LOOK_S:
            self._look()
        if now() - self._resized_at >= _TICK_S:
            self._resized_at = now()
            self._balancer.resize()
        events, self._events[:] = list(self._events), []
        return events

    def close(self) -> None:
        self.usage = self._meter.read()
        self._crew.close(self._pools)

    def _look(self) -> None:
        self._looked_at = now()
        nodes = [node for node in ray.nodes() if node["Alive"]]
        resources: Counter[str] = Counter()
        for node in nodes:
            resources.update(node["Resources"])
        self._balancer.see_cluster(resources, len(nodes))
        self._meter.names |= {node["NodeID"]: node["NodeManagerHostname"] for node in nodes}
        self.usage = self._meter.read()
        for stage in self.usage.stages:
            self._observe(stage.name, stage.queue, stage.gpus)

    def _dispatch(self, *, has_all: bool) -> None:
        for place, pool in reversed(list(enumerate(self._pools))):
            while pool.paused and not pool.held_back:
                self._step(pool.paused.popleft(), None)
            is_last = has_all and not any(each.waiting or each.batches for each in self._pools[:place])
            while pool.waiting and not pool.held_back and self._send_batch(pool, is_last):
                pass

    def _send_batch(self, pool: ActorPool, is_last: bool) -> bool:
        """Give the first blocks of the queue to an actor, unless they should wait. `is_last`: no more are coming."""
        waiting = pool.waiting
        is_full = waiting.has_batch()
        # A first call is not measured, so it is kept short: no model gets a second card before all costs are known.
        warms_up = pool.is_on_cards and not pool.totals.segments and not pool.batches
        if not (is_full or is_last or warms_up or now() - waiting.first.since >= pool.stage.wait_s):
            return False
        able = pool.ready
        if pool.stage.prefetch_threads:
            # A busy actor gets only full batches: until it is free, more clips may arrive.
            takes_second = is_full and not waiting.first.alone
            able = [actor for actor in able if (takes_second or not actor.batches) and not _gives_way(actor)]
        if not able:
            pool.behind_at = now() if is_full else pool.behind_at
            return False
        actor = _best_of(able, waiting.first.node, self._balancer.cards.nodes)
        its_part = math.ceil(max(1, waiting.clips) / len(able)) if is_last else math.inf
        blocks = waiting.take(1 if warms_up else its_part)
        actor.count_work()
        actor.batches.append(blocks)
        pool.batches += 1
        if not _has_room(actor):
            pool.ready.remove(actor)
        if pool.stage.takes_batches:
            actor.working_since = now()
            answer, *segments = actor.handle.score.options(num_returns=1 + len(blocks)).remote(
                *(b.value for b in blocks)
            )
            self._expect(actor, answer, partial(self._scored, blocks=blocks, segments=segments), blocks)
        else:
            self._step(actor, blocks[0].value)
        return True

    def _step(self, actor: Actor, block: Any) -> None:
        actor.working_since = now()
        answer, segment = actor.handle.step.remote(block)
        self._expect(actor, answer, partial(self._stepped, segment=segment), actor.batches[0])

    def _expect(self, actor: Actor, answer: Any, then: Callable[..., None], blocks: list[Block] | None = None) -> None:
        # Callbacks, because `ray.wait` costs time for every actor at every call.
        answer.future().add_done_callback(
            lambda done: self._answers.put(partial(self._take, actor, then, blocks, done))
        )

    def _take(self, actor: Actor, then: Callable[..., None], blocks: list[Block] | None, future: "Future[Any]") -> None:
        if actor not in actor.pool.actors:
            return
        actor.count_work()
        if len(actor.batches) < 2:
            actor.working_since = None
        try:
            result = future.result()
        except RayError as error:
            self._failed(actor, error, blocks)
        else:
            then(actor, result)

    def _started(self, actor: Actor) -> None:
        devices = actor.card.reserved.devices if actor.card and actor.card.reserved else None
        counts_clips = actor.pool.following is not None and actor.pool.following.stage.takes_batches
        self._expect(actor, actor.handle.configure.remote(devices, counts_clips), self._placed)

    def _placed(self, actor: Actor, node: str) -> None:
        actor.node, actor.since = node, now()
        stage = actor.pool.stage
        loading = actor.handle.load.remote(stage.actor, actor.pool.arguments, stage.limits, actor.name)
        self._expect(actor, loading, self._loaded)

    def _loaded(self, actor: Actor, problem: str | None) -> None:
        if problem is not None:
            raise Refused(problem)
        actor.is_loaded, actor.pool.loaded, actor.pool.failed_starts = True, True, 0
        actor.pool.start_s = now() - actor.since + _TICK_S
        self._rest(actor)

    def _stepped(self, actor: Actor, result: tuple[list[Any], Size | None, bool], segment: Any) -> None:
        (said, size, finished), (blocks,) = result, actor.batches
        self._events += [Event(*each) for each in said]
        if size:
            self._pass_on(actor, blocks[0].item, segment, size)
        if finished:
            actor.pool.totals.segments += actor.pool.following is None  # the writer passes nothing on
            self._finish(actor, blocks)
        else:
            actor.pool.paused.append(actor)

    def _scored(self, actor: Actor, scored: Scored, blocks: list[Block], segments: list[Any]) -> None:
        pool, clips = actor.pool, sum(block.size.clips for block in blocks)
        for block, segment, size in zip(blocks, segments, scored.sizes, strict=True):
            self._pass_on(actor, block.item, segment, size)
        pool.cpu_cost.add(scored.cpu_s, len(blocks))
        pool.totals.add_batch(clips, places_for(clips, pool.stage.batch), scored.cpu_s, scored.waited_s)
        if actor.card is not None and actor.is_warm:
            pool.card_costs.setdefault(str(actor.node), Cost()).add(actor.card_s, len(blocks))
        actor.card_s, actor.is_warm = 0.0, True
        self._finish(actor, blocks)

    def _pass_on(self, actor: Actor, item: str, segment: Any, size: Size) -> None:
        pool = actor.pool
        if pool.following is not None:
            self._open[item] += 1
            pool.following.waiting.add(Block(item, segment, size, actor.node, now(), item in self._suspects))
        pool.cost.add(0.0, 1)
        pool.totals.segments += 1
        if pool.stage.balanced and not pool.is_on_cards and now() - pool.measured_at > IDLE_S:
            pool.measured_at = now()
            actor.handle.memory.remote().future().add_done_callback(partial(_note_memory, pool))

    def _failed(self, actor: Actor, error: RayError, blocks: list[Block] | None) -> None:
        pool = actor.pool
        pool.failed_starts += not actor.is_loaded
        if pool.failed_starts >= _STARTS * pool.most_at_once:
            why = str(error).strip().splitlines()[-1][:300]
            raise Refused(f"the workers of stage {pool.stage.name} end while they start; is memory short? ({why})")
        if blocks is not None and isinstance(error, RayTaskError):  # an input was lost with a node; the actor is well
            self._take_back(actor, [blocks], "crashed")
            self._rest(actor)
            return
        if actor.batches:
            self._take_back(actor, list(actor.batches), _verdict(actor) or "crashed")
        self._crew.remove(actor)
        if actor.card is None:
            self._balancer.add(pool, 1)
        for each in self._pools:  # if a node is lost, its idle actors must not cost further items an attempt
            for other in [other for other in each.ready if other.node == actor.node and not other.batches]:
                each.ready.remove(other)
                self._expect(other, other.handle.node.remote(), self._rest)

    def _take_back(self, actor: Actor, batches: list[list[Block]], outcome: Outcome) -> None:
        """Blame the item whose batches have failed. Those of several items are tried again, each block alone."""
        pool, blocks = actor.pool, [block for batch in batches for block in batch]
        for batch in batches:
            actor.batches.remove(batch)
            pool.batches -= 1
        dead = {node["NodeID"] for node in ray.nodes() if not node["Alive"]}
        is_node_lost = actor.node in dead or any(block.node in dead for block in blocks)
        if len({block.item for block in blocks}) == 1:
            self._suspects.update([] if is_node_lost else [blocks[0].item])
            self._give_up(blocks, outcome)
        else:
            for block in reversed(blocks):
                block.alone = block.alone or not is_node_lost
                pool.waiting.add(block, in_front=True)
        for each in self._pools:
            self._give_up(each.waiting.take_of_nodes(dead), "crashed")

    def _give_up(self, blocks: list[Block], outcome: Outcome) -> None:
        for block in blocks:
            self._outcomes[block.item] = outcome
            self._close(block.item)

    def _finish(self, actor: Actor, blocks: list[Block]) -> None:
        actor.batches.remove(blocks)
        actor.pool.batches -= 1
        for block in blocks:
            self._close(block.item)
        self._rest(actor)

    def _rest(self, actor: Actor, _: object = None) -> None:
        pool, actor.since = actor.pool, now()
        is_surplus = pool.stage.balanced and not pool.is_on_cards and len(pool.actors) > pool.most
        if is_surplus and not actor.batches:
            self._crew.remove(actor)
        elif _has_room(actor) and actor not in pool.ready:
            pool.ready.append(actor)

    def _ended(self, actor: Actor) -> None:
        """An actor was removed. What it was working on starts again."""
        actor.count_work()
        batches, actor.batches = actor.batches, []
        actor.pool.batches -= len(batches)
        for block in (block for batch in batches for block in batch):
            if actor.pool.stage.takes_batches:
                actor.pool.waiting.add(block, in_front=True)
            else:
                self._outcomes.setdefault(block.item, "moved")
                self._close(block.item)

    def _close(self, item: str) -> None:
        """One of the item's blocks is through. The item ends with its last one."""
        self._open[item] -= 1
        if self._open[item]:
            return
        del self._open[item]
        outcome = self._outcomes.pop(item, "done")
        if outcome == "crashed" and item in ray.get(self._ledger.overdue.remote()):
            outcome = "timeout"
        if outcome == "done":
            self._balancer.item_done()
            self._suspects.discard(item)
        self._events.append(Event(outcome, item, {}))


def _has_room(actor: Actor) -> bool:
    """With threads that prefetch, an actor has a second batch: the one that it prepares."""
    if actor.is_leaving or any(batch[0].alone for batch in actor.batches):
        return False
    return len(actor.batches) < (2 if actor.pool.stage.prefetch_threads else 1)


def _gives_way(actor: Actor) -> bool:
    """A GPU divides its time equally. So a stage leaves it to one that has fewer other cards, while that is behind."""
    return any(
        other.batches
        and len(other.pool.actors) < len(actor.pool.actors)
        and other.pool.waiting.has_batch()
        and not other.pool.held_back
        for other in (actor.card.actors if actor.card else ())
    )


def _best_of(actors: Sequence[Actor], node: str | None, gpu_nodes: set[str]) -> Actor:
    """The actor for a block that is on this node."""
    if actors[0].card is not None:
        # The first of equal cards, so that those which are not needed stay idle and can be given back.
        return min(actors, key=lambda actor: (actor.card.batches, actor.card.number) if actor.card else (0, 0))
    if actors[0].pool.stage.prefetch_threads:
        return min(actors, key=lambda actor: (len(actor.batches), actor.node != node))
    if node is None:  # a source: CPUs beside a GPU are kept for preparing its batches
        return next((actor for actor in reversed(actors) if actor.node not in gpu_nodes), actors[-1])
    return next((actor for actor in reversed(actors) if actor.node == node), actors[-1])
