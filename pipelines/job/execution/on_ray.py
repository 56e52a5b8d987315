"""The Ray executor: a pool of actors for each stage, with a bounded queue before it.

Plain actors, not Ray Data: its graph needs all inputs up front, does not say which block was lost, and takes none
back for another attempt. Here a scoring actor gets batches of segments from any videos. If it dies, each of those
segments is tried alone, so the death costs one item. Segments stay in Ray's object store, and go to an actor on their
own node where there is a choice; the driver sees only references.
"""

import math
import queue
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

import pyarrow as pa
import ray
from ray.exceptions import RayError, RayTaskError

from curation import watchdog
from curation.cluster import view
from curation.cluster.health import Failure, Health, doubt_about
from curation.storage.attempts import Run
from pipelines.job.cluster.membership import Grant
from pipelines.job.execution._actors import Actor, ActorPool, Cost, able_actors, best_of, has_room, now
from pipelines.job.execution._fetch_ahead import input_for, next_for, object_of
from pipelines.job.execution._launcher import Launcher, Startup
from pipelines.job.execution._meter import Meter
from pipelines.job.execution._opinions import Opinions
from pipelines.job.execution._queue import Block, Queue, places_for
from pipelines.job.execution._reconciler import IDLE_S, Reconciler
from pipelines.job.execution.executor import Event, Outcome, Stage
from pipelines.job.resources.demands import demand_of
from pipelines.job.resources.share import Claim, Share
from pipelines.report.usage import Usage
from workers.ledger import Ledger
from workers.on_ray import Scored
from workers.source import SourceActor
from workers.wire import Size

_TICK_S = 0.5
_LOOK_S = 2.0  # between two rounds of the reconciler, unless an actor or a GPU has come or gone
_LOSSES = 20  # of the nodes that one item was on, before it is taken to be what kills them
_PEAK = 1.5  # memory at work against memory between two items


def _note_memory(pool: ActorPool, answer: Future[int]) -> None:
    with suppress(RayError):
        pool.memory = max(pool.memory, _PEAK * answer.result())


class RayExecutor:
    """An `Executor` on the Ray that is connected. No item starts before every stage has loaded its models.

    Attributes:
        usage: what its stages have done so far, as of the last two seconds.
        negotiate: takes its claim and returns what it may use. A job replaces it with its `Membership`'s.
    """

    def __init__(
        self,
        stages: Sequence[Stage],
        items: int,
        cpus: float | None = None,
        observe: Callable[[str, int, float], None] = lambda *_: None,
        ledger: Any = None,
        *,
        spreads: bool = False,
    ) -> None:
        """Prepare the pools. Their actors start with the first `wait`.

        Args:
            items: how many there will be, at most.
            cpus: its share, unless `negotiate` is replaced.
            observe: is told each stage's name, the length of its queue and its GPUs, every two seconds.
            ledger: a `workers.ledger.Ledger`, if the caller has one.
            spreads: other executors of the job use the same nodes.
        """
        self._ledger, self._observe, self._grant = ledger, observe, Grant()
        self._open: Counter[str] = Counter()  # of each item, the blocks that wait or are worked on
        self._outcomes: dict[str, Event] = {}
        self._suspects: set[str] = set()  # items that have killed a worker, until they end well
        self._failures: dict[str, tuple[Failure, ...]] = {}  # of items that a reader is to try in another place
        self._losses: dict[str, set[str | None]] = defaultdict(set)  # of each item, the nodes that were lost with it
        self._events: list[Event] = []
        self._warned: set[str] = set()
        self._fetches_ahead = False
        self._pools: list[ActorPool] = []
        for stage in reversed(stages):
            demand, following = demand_of(stage.name, stage.pool, stage.balanced), next(iter(self._pools), None)
            most = math.inf if stage.servers else demand.most
            self._pools.insert(0, ActorPool(stage, None, demand.least, most, following, Queue(stage.batch)))
        readers = self._pools[0]
        self._least_readers, self._most_readers = readers.least, readers.most
        readers.most = readers.most if readers.stage.balanced else 1
        self._reads_inputs = issubclass(readers.stage.actor, SourceActor)
        on_gpus = {stage.name for stage in stages if stage.uses_gpus}
        self._health = Health([stage.name for stage in stages], self._reads_inputs, on_gpus, now, self._warn)
        self._launcher = Launcher(self._started, self._ended)
        self._run: Run | None = None
        self._startup: Startup = Startup(self._launcher, self._health, self._rest, self._warn)
        self._reconciler = Reconciler(self._pools, self._launcher, self._health, 0, self._warn)
        self._reconciler.gpus.spreads = spreads
        self._opinions = Opinions(self._pools, self._health, self._reconciler.gpus)
        self._meter, self.usage = Meter(self._pools, self._reconciler, self._health), Usage()
        self._looked_at, self._gpu_nodes, self.capacity = -math.inf, set[str](), 1
        self.negotiate: Callable[[Claim], Grant] = lambda _: Grant(Share(cpus or math.inf))
        self.expect(items)

    def expect(self, items: int) -> None:
        self._reconciler.items_left += items
        readers = self._pools[0]
        if not readers.stage.balanced:  # no more of them start than there are items
            readers.most = min(self._most_readers, max(readers.most, self._reconciler.items_left))
            readers.least = int(min(self._least_readers, readers.most))
        self._launcher.has_changed = True

    def has_room(self) -> bool:
        readers = self._pools[0]
        places = len(readers.actors) * (2 if self._fetches_ahead else 1)
        return all(pool.loaded for pool in self._pools) and len(readers.waiting) < places

    def submit(self, item: str, block: pa.Table) -> None:
        self._open[item] += 1
        readers, waiting = self._pools[0], Block(item, block, since=now(), failures=self._failures.pop(item, ()))
        waiting.address = object_of(block)
        self._fetches_ahead |= waiting.address is not None
        if waiting.failures:
            readers.doubted.append(waiting)
        else:
            readers.waiting.add(waiting)

    def wait(self) -> list[Event]:
        self._dispatch(has_all=True)  # the caller has submitted what it has
        is_changing = self._launcher.has_changed or not all(pool.loaded for pool in self._pools)
        if now() - self._looked_at >= (_TICK_S if is_changing else _LOOK_S):
            self._look()
        answers = self._launcher.answers
        with suppress(queue.Empty):
            answers.get(timeout=_TICK_S)()
            while True:
                answers.get_nowait()()
        self._dispatch(has_all=False)  # before the driver turns to the events
        events, self._events[:] = list(self._events), []
        return events

    def close(self) -> None:
        self.usage = self._meter.read()
        try:
            self._launcher.close(self._pools)
        finally:
            if self._run is not None:
                self._run.close()

    def _started(self, actor: Actor) -> None:
        self._run = self._run or Run(self._grant.markers, self._grant.run_kind)
        self._startup.begin(actor, self._grant.markers, self._run.attempt(actor.name) if self._writes(actor) else None)

    def _writes(self, actor: Actor) -> bool:
        """Readers do too: they save the steps of long videos."""
        return actor.pool in (self._pools[0], self._pools[-1])

    def _look(self) -> None:
        """Look at the cluster, and bring the actors in line with it."""
        self._looked_at, self._grant = now(), self.negotiate(self._reconciler.claim())
        self._health.record = self._grant.health or self._health.record
        self._health.see(view.live_nodes(), self._grant.findings, self._grant.cleared)
        if self._pools[0].arguments is None:
            self._put_arguments()
        for pool in self._pools:
            self._give_up(pool.waiting.take_of_nodes(self._health.hosts.keys() - self._health.nodes.keys()), "moved")
        last = next((pool for pool in self._pools if pool.waiting or pool.batches or pool.doubted), None)
        for actor in self._opinions.holding_up(last) if last and not last.waiting and self.has_room() else ():
            self._launcher.remove(actor)
        self._reconciler.reconcile(self._grant.share, self._opinions.places_to_leave())
        for actor in [actor for pool in self._pools for actor in pool.actors]:
            self._startup.load(actor)
        readers = self._pools[0]
        self.capacity = int(
            min(self._most_readers, max(readers.least, self._reconciler.cpus / readers.stage.pool.cpus))
        )
        self._gpu_nodes = {gpu.reserved.node for gpu in self._reconciler.gpus.held if gpu.reserved}
        self._meter.find_stalls()
        self.usage = self._meter.read()
        for stage in self.usage.stages:
            self._observe(stage.name, stage.queue, stage.gpus)

    def _put_arguments(self) -> None:
        if self._ledger is None:
            beside_driver = view.pinned_to(self._grant.driver or view.this_node())
            self._ledger = Ledger.options(**beside_driver).remote()  # type: ignore[attr-defined]
        for pool in self._pools:
            needs_ledger = pool is self._pools[0] and self._reads_inputs
            pool.arguments = ray.put((*pool.stage.arguments, self._ledger) if needs_ledger else pool.stage.arguments)

    def _warn(self, message: str) -> None:
        if message not in self._warned:
            self._warned.add(message)
            self._events.append(Event("warning", "", {"warnings": [message]}))

    # Giving out work.

    def _dispatch(self, *, has_all: bool) -> None:
        for index, pool in reversed(list(enumerate(self._pools))):
            while pool.paused and not pool.held_back:
                self._step(pool.paused.popleft(), None)
            for actor in list(pool.ready) if pool.doubted and not pool.held_back else ():
                if blocks := self._opinions.take_for(actor):
                    self._send(actor, blocks)
            is_last = has_all and not any(each.waiting or each.batches or each.doubted for each in self._pools[:index])
            while pool.waiting and not pool.held_back and self._send_batch(pool, is_last):
                pass

    def _send_batch(self, pool: ActorPool, is_last: bool) -> bool:
        """Give the first blocks of the queue to an actor, unless they should wait. `is_last`: no more are coming."""
        waiting = pool.waiting
        is_full = waiting.has_batch()
        # A first call is not measured, so it is kept short: no model gets a second GPU before all costs are known.
        warms_up = pool.is_on_gpus and not pool.totals.segments and not pool.batches
        if not (is_full or is_last or warms_up or now() - waiting.first.since >= pool.stage.wait_s):
            return False
        if not (able := able_actors(pool, is_full)):
            pool.behind_at = now() if is_full else pool.behind_at
            return False
        its_part = math.ceil(max(1, waiting.clips) / len(able)) if is_last else math.inf
        actor = best_of(able, waiting.first.node, self._gpu_nodes)
        if pool is self._pools[0] and self._fetches_ahead:
            waiting.remove(block := next_for(actor, pool.actors, waiting))
            self._send(actor, [block])
        else:
            self._send(actor, waiting.take(1 if warms_up else its_part))
        return True

    def _send(self, actor: Actor, blocks: list[Block]) -> None:
        actor.count_work()
        actor.answered_at = actor.answered_at if actor.batches else now()
        actor.batches.append(blocks)
        actor.pool.batches += 1
        if not has_room(actor):
            actor.pool.ready.remove(actor)
        if actor.pool.stage.takes_batches:
            actor.working_since = now()
            score = actor.handle.score.options(num_returns=1 + len(blocks))
            answer, *segments = score.remote(*(block.value for block in blocks))
            self._expect(actor, answer, partial(self._scored, blocks=blocks, segments=segments), blocks)
        else:
            self._step(actor, input_for(actor, blocks[0]))

    def _step(self, actor: Actor, block: Any) -> None:
        actor.working_since = actor.answered_at = now()
        answer, segment = actor.handle.step.remote(block)
        self._expect(actor, answer, partial(self._stepped, segment=segment), actor.batches[0])

    def _expect(self, actor: Actor, answer: Any, then: Callable[..., None], blocks: list[Block] | None = None) -> None:
        self._launcher.when_done(answer, partial(self._take, actor, then, blocks))

    def _take(self, actor: Actor, then: Callable[..., None], blocks: list[Block] | None, future: Future[Any]) -> None:
        if actor not in actor.pool.actors:
            return
        actor.count_work()
        actor.answered_at = now()
        if len(actor.batches) < 2:
            actor.working_since = None
        try:
            result = future.result()
        except RayError as error:
            self._failed(actor, error, blocks)
        else:
            then(actor, result)

    # Taking results.

    def _stepped(self, actor: Actor, result: tuple[list[Any], Size | None, bool], segment: Any) -> None:
        (said, size, finished), (blocks,), pool = result, actor.batches, actor.pool
        (block,) = blocks
        block.doubt = block.doubt or (size.failure if size else None)
        if finished:
            reasons = (doubt_about(kind, note) for kind, _, note in said)
            is_certain = any(note.get("is_nodes_fault") for _, _, note in said)
            if self._is_tried_elsewhere(actor, block, next(filter(None, reasons), block.doubt), is_certain):
                self._finish(actor, blocks)
                return
        self._events += [Event(kind, item, self._with_host(actor, kind, note)) for kind, item, note in said]
        if size or (finished and pool.following is None):
            self._pass_on(actor, block.item, segment, size)
        if finished:
            self._finish(actor, blocks)
        else:
            pool.paused.append(actor)

    def _scored(self, actor: Actor, scored: Scored, blocks: list[Block], segments: list[Any]) -> None:
        pool, clips = actor.pool, sum(block.size.clips for block in blocks)
        for block, segment, size in zip(blocks, segments, scored.sizes, strict=True):
            if not self._is_tried_elsewhere(actor, block, size.failure):
                self._pass_on(actor, block.item, segment, size)
        pool.cpu_cost.add(scored.cpu_s, len(blocks))
        pool.recent_cpu_s += scored.cpu_s
        pool.totals.tokens += scored.tokens
        pool.totals.add_batch(clips, places_for(clips, pool.stage.batch), scored.cpu_s, scored.waited_s)
        if actor.gpu is not None and actor.is_warm and not all(size.failure for size in scored.sizes):
            pool.gpu_costs.setdefault(str(actor.node), Cost()).add(actor.gpu_s, len(blocks))
        actor.gpu_s, actor.is_warm = 0.0, True
        self._finish(actor, blocks)

    def _is_tried_elsewhere(self, actor: Actor, block: Block, failure: str | None, is_certain: bool = False) -> bool:
        """Judge a block's result. If it is a failure that is not final, queue the block for another place."""
        block.doubt = None
        if failure is None:
            for suspect in self._opinions.succeeded(actor, block):
                self._reconciler.retire(suspect)
            return False
        if self._opinions.is_final(actor, block, failure, is_certain=is_certain):
            return False
        if actor.pool is self._pools[0]:  # its segments so far must be through before it starts again
            self._failures[block.item] = block.failures
            self._outcomes.setdefault(block.item, Event("moved", block.item, {}))
        else:
            self._open[block.item] += 1
            actor.pool.doubted.append(block)
        return True

    def _with_host(self, actor: Actor, kind: str, note: dict[str, Any]) -> dict[str, Any]:
        host = self._health.hosts.get(str(actor.node))
        if kind == "abort" and len(self._health.hosts) > 1:
            return {"message": f"{host}: {note['message']}"}
        return note | {"host": host} if kind == "report" else note

    def _pass_on(self, actor: Actor, item: str, segment: Any, size: Size | None) -> None:
        pool = actor.pool
        if pool.following is not None and size:
            self._open[item] += 1
            pool.following.waiting.add(Block(item, segment, size, actor.node, now(), item in self._suspects))
        for cost in (pool.cost, pool.node_costs[str(actor.node)]):
            cost.add(0.0, 1, size.bytes if size else 0)
        pool.totals.segments += 1
        if pool.stage.balanced and not pool.is_on_gpus and now() - pool.measured_at > IDLE_S:
            pool.measured_at = now()
            actor.handle.memory.remote().future().add_done_callback(partial(_note_memory, pool))

    def _finish(self, actor: Actor, blocks: list[Block]) -> None:
        actor.batches.remove(blocks)
        actor.pool.batches -= 1
        for block in blocks:
            self._close(block.item)
        self._rest(actor)

    def _rest(self, actor: Actor, _: object = None) -> None:
        actor.since = now()
        if actor.is_leaving and not actor.batches:
            self._launcher.remove(actor)
        elif has_room(actor) and actor not in actor.pool.ready:
            actor.pool.ready.append(actor)

    # Losing an actor.

    def _failed(self, actor: Actor, error: RayError, blocks: list[Block] | None) -> None:
        pool = actor.pool
        if blocks is not None and isinstance(error, RayTaskError):  # the actor is well
            actor.batches.remove(blocks)
            pool.batches -= 1
            if isinstance(error.cause, RayError):  # an input was lost with its node
                self._give_up(blocks, "moved")
            else:
                self._take_back(actor, blocks, "crashed")
            self._rest(actor)
            return
        batches, actor.batches = actor.batches, []
        if batches:  # an answer also shows that the node is alive
            answer = view.ask_node(str(actor.node), watchdog.verdict, actor.name)
            self._launcher.when_done(answer, partial(self._examined, actor, batches))
        self._launcher.remove(actor)
        for each in self._pools:  # if a node is lost, its idle actors must not take further items
            for other in [other for other in each.ready if other.node == actor.node and not other.batches]:
                each.ready.remove(other)
                self._expect(other, other.handle.node.remote(), self._rest)

    def _examined(self, actor: Actor, batches: list[list[Block]], verdict: Future[watchdog.Verdict | None]) -> None:
        """The node of an actor that has died has said why, or is lost."""
        actor.pool.batches -= len(batches)
        blocks = [block for batch in batches for block in batch]
        try:
            outcome: Outcome = verdict.result() or "crashed"
        except RayError:
            self._warn(f"{self._health.hosts.get(str(actor.node))} was lost; its work starts again on other nodes")
            for block in reversed(blocks):
                self._losses[block.item].add(actor.node)
                if len(self._losses[block.item]) >= _LOSSES:
                    self._give_up([block], "crashed")
                elif block.node in (None, actor.node):
                    self._give_up([block], "moved")
                else:
                    actor.pool.waiting.add(block, in_front=True)
            return
        if outcome == "crashed" and blocks[0].item in ray.get(self._ledger.overdue.remote()):
            outcome = "timeout"
        self._take_back(actor, blocks, outcome)

    def _take_back(self, actor: Actor, blocks: list[Block], outcome: Outcome) -> None:
        """Blame the item whose blocks have failed. Those of several items are tried again, each alone."""
        pool, item = actor.pool, blocks[0].item
        is_new = item not in self._suspects
        can_move = is_new and self._opinions.has_other_place(pool, frozenset([actor.place]))
        if len({block.item for block in blocks}) > 1 or (len(blocks) > 1 and can_move):
            for block in reversed(blocks):
                block.alone = True
                pool.waiting.add(block, in_front=True)
            return
        blocks[0].alone = pool is not self._pools[0]
        if is_new and self._is_tried_elsewhere(actor, blocks[0], f"its worker ended: {outcome}"):
            self._close(item)
        else:
            self._suspects.add(item)
            self._give_up(blocks, outcome, {"host": self._health.hosts.get(str(actor.node))})

    def _give_up(self, blocks: list[Block], outcome: Outcome, note: dict[str, Any] | None = None) -> None:
        for block in blocks:
            if outcome != "moved" or block.item not in self._outcomes:
                self._outcomes[block.item] = Event(outcome, block.item, note or {})
            self._close(block.item)

    def _ended(self, actor: Actor) -> None:
        """An actor was removed. What it was working on starts again."""
        if self._run is not None and self._writes(actor):  # on a frozen node it cannot be killed
            self._run.revoke(actor.name)
        actor.count_work()
        batches, actor.batches = actor.batches, []
        actor.pool.batches -= len(batches)
        for block in (block for batch in batches for block in batch):
            if actor.pool.stage.takes_batches or actor.pool.following is None:
                actor.pool.waiting.add(block, in_front=True)
            else:
                self._give_up([block], "moved")

    def _close(self, item: str) -> None:
        """One of the item's blocks is through. The item ends with its last one."""
        self._open[item] -= 1
        if self._open[item]:
            return
        del self._open[item]
        event = self._outcomes.pop(item, Event("done", item, {}))
        if event.kind == "done":
            self._reconciler.item_done()
            self._suspects.discard(item)
            self._losses.pop(item, None)
        self._events.append(event)
