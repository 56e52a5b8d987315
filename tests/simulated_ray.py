"""Ray on a simulated clock, for the real executor and balancer: hours on hundreds of GPUs take seconds.

Actors are not run. A reader takes `Video.read_s` for each segment, and a model `a + b x clips` for each call, on a card
whose time is divided among the models at work. Nodes have CPUs and cards, and may leave and join.
A node may also have faults (`Node.broken`, `Node.slowdown`).
"""

import heapq
import math
import queue
import time
from collections import Counter, deque
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch

from ray.exceptions import RayError, RayTaskError

from curation.cluster import view
from curation.cluster.nodes import RayNode
from pipelines.job.cluster.membership import Grant
from pipelines.job.execution import _actors, _launcher, on_ray
from pipelines.job.execution.division import divided, part_of
from pipelines.job.execution.executor import Stage
from pipelines.job.resources.demands import Pool
from pipelines.job.resources.nodes import largest, total
from pipelines.job.resources.placement import Footprint
from pipelines.job.resources.share import Share, shares
from tests.benchmarks.clusters.gpu_costs import Node
from workers.on_ray import Reserved, Scored
from workers.wire import Size

CLIP_BYTES = 7 << 20  # with its key frames
_TICK_S = 0.51


class _Segment(NamedTuple):
    clips: int
    deadly: bool
    node: Node
    is_unscored: bool = False


class _LostInput(RayTaskError):
    def __init__(self):
        Exception.__init__(self)
        self.cause = RayError()


class _Ref(Future):
    def future(self):
        return self


class _Card:
    def __init__(self, world, speed):
        self._world, self._speed, self._left, self._at, self._version = world, speed, {}, 0.0, 0

    def run(self, actor, seconds, then):
        self._advance()
        self._left[actor] = [seconds / self._speed, then]
        self._schedule()

    def stop(self, actor):
        self._advance()
        self._left.pop(actor, None)
        self._schedule()

    def _advance(self):
        for work in self._left.values():
            work[0] -= (self._world.now - self._at) / len(self._left)
        self._at = self._world.now

    def _schedule(self):
        self._version = version = self._version + 1
        if self._left:
            actor = min(self._left, key=lambda each: self._left[each][0])
            seconds = max(0.0, self._left[actor][0]) * len(self._left)
            self._world.after(seconds, lambda: version == self._version and self._finish(actor))

    def _finish(self, actor):
        then = self._left[actor][1]
        self.stop(actor)
        then()


class _Method:
    def __init__(self, actor, name):
        self._actor, self._name, self._returns = actor, name, 2 if name == "step" else 1

    def options(self, num_returns):
        self._returns = num_returns
        return self

    def remote(self, *arguments):
        refs = [_Ref() for _ in range(self._returns)]
        self._actor.call(self._name, arguments, refs)
        return refs if self._returns > 1 else refs[0]


class _Handle:
    def __init__(self, actor):
        self.actor = actor

    def __getattr__(self, name):
        return _Method(self.actor, name)


class _Actor:
    def __init__(self, world, options):
        self.world, self.options = world, options
        self.host, self.gpus, self.card, self.is_dead = None, [], None, False
        self.open, self.unstarted, self.batches, self.video = [], [], deque(), deque()

    def call(self, name, arguments, refs):
        self.open.append(refs[0])
        if self.is_dead:
            self.die()
        elif self.host is None:
            self.unstarted.append((name, arguments, refs))
        else:
            getattr(self, name)(refs, *arguments)

    def answer(self, seconds, refs, *values):
        def give():
            if not self.is_dead:
                self.open.remove(refs[0])
                for ref, value in reversed(list(zip(refs, values, strict=True))):
                    ref.set_result(value)

        self.world.after(seconds, give)

    def die(self):
        if self.host is not None and not self.is_dead:
            self.host.used_cpus -= self.options["num_cpus"]
            for gpu in self.gpus:
                self.host.held[gpu] -= min(1, self.options["num_gpus"])
            self.host.actors.remove(self)
            if self.card:
                self.card.stop(self)
        self.is_dead = self.world.has_changed = True
        while self.open:
            self.open.pop(0).set_exception(RayError("the actor died"))

    def describe(self, refs):
        self.answer(1.0, refs, Reserved(self.host.id, ",".join(map(str, self.gpus)), self.host.card_gb))

    def hold(self, refs):
        pass

    def configure(self, refs, devices, *_):
        self.device = gpu = None if devices is None else int(devices.split(",")[0])
        self.card = self.world.card(self.host, self if gpu is None else gpu)
        self.answer(1.0, refs, self.host.id)

    def node(self, refs):
        self.answer(0.0, refs, self.host.id)

    def memory(self, refs):
        self.answer(0.0, refs, 1 << 20)

    def load(self, refs, kind, arguments, limits, name):
        self.stage, self.model = arguments
        self.world.loads.append((self.world.now, self.stage))
        self.answer(self.model.load_s if self.model else 0.5, refs, "cannot load" if self._has("load") else None)

    def _has(self, fault):
        """A fault is `load` or `work`, of a stage or of a GPU."""
        return bool({(fault, self.stage), (fault, self.device)} & self.host.broken)

    def step(self, refs, block):
        if self.stage == "writer":
            if self._has("work"):
                self.answer(0.002, refs, ([("abort", "", {"message": "cannot write"})], False, True), None)
            elif not self._is_lost(refs, [block]):
                self.world.after(0.002, lambda: self.world.stored.append((self.world.now, block.result().clips)))
                self.world.unscored += block.result().is_unscored
                self.answer(0.002, refs, ([], False, True), None)
            return
        if block is not None and (block.is_missing or self._has("work")):
            row = {"source_uri": "video", "reason": "missing"}
            self.answer(0.01, refs, ([("report", "", {"row": row})], False, True), None)
            return
        if block is not None:
            self.video = deque((clips, block) for clips in block.segments)
        if not self.video:
            self.answer(0.0, refs, ([], False, True), None)
            return
        clips, video = self.video.popleft()
        size, segment = Size(clips, clips * CLIP_BYTES), _Segment(clips, video.deadly, self.host)
        self.answer(clips * video.read_s * self.host.slowdown, refs, ([], size, False), segment)

    def score(self, refs, *blocks):
        if self._is_lost(refs, blocks):
            return
        segments = [block.result() for block in blocks]
        clips = sum(each.clips for each in segments)
        if self._has("work"):
            sizes = [Size(each.clips, 0, "internal_error: CUDA error") for each in segments]
            self.answer(0.05, refs, Scored(sizes, 0.0, 0.0), *(each._replace(is_unscored=True) for each in segments))
            return
        self.batches.append((refs, segments, clips, self.world.now + clips * self.model.prepare_s / 4))
        if len(self.batches) == 1:
            self._next_batch()

    def _is_lost(self, refs, blocks):
        if all(block.result().node.alive for block in blocks):
            return False
        self.open.remove(refs[0])
        refs[0].set_exception(_LostInput())
        return True

    def _next_batch(self):
        refs, segments, clips, ready_at = self.batches[0]
        waited_s = max(0.0, ready_at - self.world.now)

        def finish():
            if any(each.deadly for each in segments):
                return self.die()
            self.world.batches.append((self.world.now, self.stage, clips))
            sizes = [Size(each.clips, each.clips * CLIP_BYTES) for each in segments]
            scored = Scored(sizes, clips * self.model.prepare_s, waited_s)
            self.answer(0.0, refs, scored, *(each._replace(node=self.host) for each in segments))
            self.batches.popleft()
            return self.batches and self._next_batch()

        self.world.after(waited_s, lambda: self.is_dead or self.card.run(self, self.model.seconds(clips), finish))


class _Answers(queue.SimpleQueue):
    def get(self, timeout=None):
        return self.get_nowait()


class World:
    """The cluster, and what stands in for the module `ray`.

    Attributes:
        stored, batches, loads: when clips were stored, when a stage scored how many, and when an actor began to load.
        ended: how often each item ended with which outcome.
        reports, unscored: the failures that a job would store: the notes of videos, and the number of segments.
        driver_s: CPU time in the executors.
    """

    def __init__(self, nodes, resources=None):
        self.now, self.has_changed, self.driver_s = 0.0, False, 0.0
        self.stored, self.batches, self.loads, self.warnings, self.ended = [], [], [], [], Counter()
        self.reports, self.unscored, self.claims = [], 0, {}
        self.all_nodes, self.pending, self._resources = [], [], resources or {}
        self._events, self._order, self._cards, self._spread = [], count(), {}, count()
        self._running, self._again = {}, deque()
        for node in nodes:
            self.join(node)

    def join(self, node):
        node.id = f"{len(self.all_nodes) + 1:02x}".ljust(56, "a")
        self.all_nodes.append(node)
        self.has_changed = True

    def leave(self, node):
        node.alive = False
        for actor in list(node.actors):
            actor.die()

    def after(self, seconds, then):
        heapq.heappush(self._events, (self.now + seconds, next(self._order), then))

    def card(self, node, gpu):
        return self._cards.setdefault((node, gpu), _Card(self, node.speed))

    @property
    def gpus_held(self):
        return round(sum(sum(node.held.values()) for node in self.all_nodes), 3)

    @property
    def gpus_asked_for(self):
        return sum(actor.options.get("num_gpus", 0) for actor in self.pending if not actor.is_dead)

    def run(self, executors, videos, until, attempts=3):
        """Feed the executors from one iterator of (name, `Video`), up to this time or until all have ended."""
        videos, running, again, due = iter(videos), self._running, self._again, 0.0
        has_more = True
        while self.now < until and (has_more or running or again):
            is_due, began = self.now >= due, time.process_time()
            due = self.now + _TICK_S if is_due else due
            for executor in executors:
                if is_due or not executor._launcher.answers.empty():
                    for kind, item, note in executor.wait():
                        self.warnings += note.get("warnings", [])
                        assert kind != "abort", note
                        self.reports += [note] * (kind == "report")
                        if item:
                            video = running.pop(item)
                            self.ended[item, kind] += 1
                            if kind == "moved" or (kind != "done" and self.ended[item, kind] < attempts):
                                again.append((item, video))
                    while executor.has_room() and (pair := again.popleft() if again else next(videos, None)):
                        running[pair[0]] = pair[1]
                        executor.submit(*pair)
                    has_more = has_more and not executor.has_room()
            self.driver_s += time.process_time() - began
            self._place()
            self.now = min(due, self._events[0][0] + 0.01) if self._events else due
            self._fire()

    def _fire(self):
        end = self.now
        while self._events and self._events[0][0] <= end:
            self.now, _, then = heapq.heappop(self._events)
            then()
        self.now = end

    def _place(self):
        if self.has_changed:
            self.has_changed = False
            self.pending = [actor for actor in self.pending if not actor.is_dead and not self._find_room(actor)]

    def _find_room(self, actor):
        strategy, nodes = actor.options.get("scheduling_strategy"), [node for node in self.all_nodes if node.alive]
        if hasattr(strategy, "node_id"):
            nodes = [node for node in nodes if node.id == strategy.node_id]
            if not nodes:
                actor.die()
        elif avoided := actor.options.get("label_selector"):
            nodes = [node for node in nodes if node.id not in avoided["ray.io/node-id"]]
        elif strategy == "SPREAD":
            first = next(self._spread) % len(nodes)
            nodes = nodes[first:] + nodes[:first]
        cpus, gpus = actor.options["num_cpus"], actor.options.get("num_gpus", 0)
        for node in nodes:
            free = [gpu for gpu in range(node.gpus) if node.held[gpu] + min(1, gpus) <= 1 + 1e-9][: math.ceil(gpus)]
            if len(free) >= gpus and node.used_cpus + cpus <= node.cpus + 1e-9:
                actor.host, actor.gpus = node, free
                node.used_cpus += cpus
                for gpu in free:
                    node.held[gpu] += min(1, gpus)
                node.actors.add(actor)
                for name, arguments, refs in actor.unstarted:
                    getattr(actor, name)(refs, *arguments)
                return True
        return False

    # What the executor uses of Ray.

    def live_nodes(self):
        return [
            RayNode(
                node.id,
                node.host or f"node{place}",
                {"CPU": node.cpus, "GPU": node.gpus} | (self._resources if place == 0 else {}),
                node.cpus - node.used_cpus,
                node.is_draining,
            )
            for place, node in enumerate(self.all_nodes)
            if node.alive
        ]

    def ask_node(self, node, function, *arguments):
        answer = _Ref()
        is_alive = any(each.id == node and each.alive for each in self.all_nodes)
        self.after(0.5, lambda: answer.set_result("") if is_alive else answer.set_exception(RayError("lost")))
        return answer

    def remote(self, **_):
        def create(options):
            self.pending.append(actor := _Actor(self, options))
            self.has_changed = True
            return _Handle(actor)

        def with_options(**options):
            return SimpleNamespace(remote=lambda *_: create(options))

        return lambda kind: SimpleNamespace(options=with_options)

    def kill(self, handle):
        handle.actor.die()

    def put(self, value):
        return value

    get = put

    def executor(self, stages, items=10**9, cpus=None, **options):
        ledger = SimpleNamespace(overdue=SimpleNamespace(remote=list))
        return on_ray.RayExecutor(stages, items, cpus, ledger=ledger, **options)

    def job(self, stages, items=10**9, owner=""):
        """An executor whose share follows the claims of all jobs, until `end`."""
        executor = self.executor(stages, items)

        def negotiate(claim):
            self.claims[executor] = claim._replace(owner=owner)
            return Grant(shares(self.claims, *largest(total(node.resources for node in self.live_nodes())))[executor])

        executor.negotiate = negotiate
        return executor

    def end(self, job):
        job.close()
        del self.claims[job]

    def coordinators(self, stages, number):
        """The executors of a job that is alone."""
        executors = [self.executor(some, spreads=True) for some, _ in divided(stages, 0, number)]

        def negotiate(index, claim):
            whole = Share(*largest(total(node.resources for node in self.live_nodes())))
            return Grant(part_of(whole, index, number))

        for index, executor in enumerate(executors):
            executor.negotiate = partial(negotiate, index)
        return executors


@contextmanager
def simulated(nodes, resources=None):
    """A `World` that executors run on while the block runs."""
    world = World(nodes, resources)
    with ExitStack() as patches:
        for module, name, value in (
            (on_ray, "ray", world),
            (_launcher, "ray", world),
            (view, "live_nodes", world.live_nodes),
            (view, "ask_node", world.ask_node),
            (_launcher, "queue", SimpleNamespace(SimpleQueue=_Answers, Empty=queue.Empty)),
            (_actors, "time", SimpleNamespace(monotonic=lambda: world.now)),
        ):
            patches.enter_context(patch.object(module, name, value))
        yield world


def stages_of(models, **pools):
    """The stages of a job with these models and default settings; `pools` are explicit ones."""
    stages = [Stage("source", object, ("source", None), Pool(1, 1.0), balanced=True)]
    for name, model in models.items():
        footprint = Footprint(model.memory_gb, model.least_gb or model.memory_gb)
        common = {"key": f"resources.{name}", "batch": model.batch, "balanced": name not in pools}
        on_cpus = Stage(name, object, (name, model), Pool(1, 1.0), wait_s=1.0, **common)
        pool = pools.get(name, Pool(1, 1.0, footprint=footprint))
        stages.append(
            Stage(name, object, (name, model), pool, wait_s=10.0, prefetch_threads=4, on_cpus=on_cpus, **common)
        )
    return [*stages, Stage("writer", object, ("writer", None), Pool(1, 0.0), balanced=True)]
