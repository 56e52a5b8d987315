"""Call a function many times: as Ray tasks where the job has a cluster, else in this process.

The steps after scoring use it (packing, deduplication, shards, trainer folders). Their functions read and write the
storage themselves and return little, so no media passes through the driver. A task whose worker dies runs again, so a
function must be safe to repeat. One that raises is tried again on another node, if there is one. So is one that
a much slower node holds while other CPUs are idle. An attempt that was given up can write nothing more
(`curation.storage.attempts`).
"""

import math
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Sequence
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from itertools import chain, islice
from statistics import median
from typing import Any, NamedTuple

from curation.cluster import health_record
from curation.cluster.health import SLOW, Failure, Health
from curation.fetch.outages import waiting_for_stores
from curation.machine import cpu_count
from curation.storage.attempts import TASKS, Attempt, Run, with_claims, writing_as
from curation.storage.fence import Revoked
from curation.storage.storage import Storage
from curation.storage.store_cache import catch_up, forget_listings
from workers.cpu_clock import CpuClock, count_elsewhere
from workers.node_check import NotShared, marked, unseen

# ----------------------------------------------------------------------------------------------------------------------
# A context variable that lets go of its value when the block that set it ends.


@dataclass
class _Holder[V]:
    value: V


class BlockValue[V]:
    """A value for a block, and for the copies of its context while it lasts.

    The timers of an object store's event loop keep copies of the caller's context. A plain `ContextVar` would let them
    keep a whole job alive, and freeing its database on their thread during the exit aborts the process.
    """

    def __init__(self, name: str, default: V) -> None:
        self._default = default
        self._variable: ContextVar[_Holder[V] | None] = ContextVar(name, default=None)

    def get(self) -> V:
        """Return the value of the innermost block, or the default."""
        holder = self._variable.get()
        return self._default if holder is None else holder.value

    @contextmanager
    def set_to(self, value: V) -> Iterator[None]:
        """Use this value in the block."""
        holder = _Holder(value)
        token = self._variable.set(holder)
        try:
            yield
        finally:
            holder.value = self._default
            self._variable.reset(token)


# ----------------------------------------------------------------------------------------------------------------------


def health_of_tasks(warn: Callable[[str], None] = lambda message: None) -> Health:
    """Return what judges nodes by the tasks that fail on them."""
    return Health([health_record.TASKS], False, (), time.monotonic, warn)


class Trust(NamedTuple):
    """What a job knows of its cluster's nodes.

    Attributes:
        unfit: returns the nodes that must get no task. It raises OSError if that is all of them.
        markers: the files by which a node recognises the dataset.
        health: the job's. Its record's suspects get a task only if no other node can take it.
    """

    unfit: Callable[[], Collection[str]] = frozenset
    markers: Sequence[str] = ()
    health: Health | None = None


_connect: BlockValue[Callable[[], float | None]] = BlockValue("connect", default=lambda: None)
_trust: BlockValue[Callable[[], Trust]] = BlockValue("trust", default=Trust)
_threads: ContextVar[int | None] = ContextVar("threads", default=None)
_abandoned: ContextVar[threading.Event | None] = ContextVar("abandoned", default=None)
_SETTLE_S = 1.0
_SHARE_S = 2.0  # between two looks at the job's share of the cluster
_MOST_CPUS = 8  # of one task; a larger one would wait long for room on a shared cluster
_SLOW_S = 30.0  # no task is late sooner
_DEATHS = 4  # of the workers of one task, as with Ray's own retries
_USUAL = 1000  # the last tasks, whose median is the usual time
_NODES_OF_TASKS = b"clipmill-tasks"  # in Ray's key-value store; Ray itself tells them only through its dashboard


@contextmanager
def using(connect: Callable[[], float | None], trust: Callable[[], Trust] = Trust) -> Iterator[None]:
    """In this block, `each` calls `connect`, which connects to Ray and returns the CPUs to use; None for no Ray."""
    with _connect.set_to(connect), _trust.set_to(trust):
        yield


def threads() -> int:
    """How many threads the caller may keep busy: its task's CPUs, or those of this machine."""
    return _threads.get() or cpu_count()


def each[T](
    function: Callable[..., T],
    calls: Iterable[tuple[Any, ...]],
    *,
    local: Callable[..., T] | None = None,
    local_threads: int = 1,
    number: int | None = None,
    writes_to: Storage | None = None,
    memory_bytes: int = 0,
) -> Generator[T]:
    """`function(*call)` for every call, in order. Only a few calls are taken ahead. Raises what the function raises.

    Args:
        local: replaces `function` in this process, where it can report progress.
        local_threads: calls at once in this process.
        number: about how many calls there are, if the function can use `threads()`: few calls get several CPUs each.
        writes_to: a folder other than the dataset's, which a node must recognise before it gets a call.
        memory_bytes: the peak memory of one call. Ray runs no more calls on a node than fit into its memory. If no
            node has that much, a call requests all memory of the largest. It has no effect in this process.

    Raises:
        OSError: a task's worker died at every attempt.
    """
    calls = iter(calls)
    first = list(islice(calls, 2))
    cpus = _connect.get()() if len(first) > 1 else None  # a single call gains nothing from a cluster
    if cpus:
        with ExitStack() as stack:
            trust = _trust.get()()
            markers = [*trust.markers, *(stack.enter_context(marked(writes_to)) if writes_to else ())]
            tasks = _RayTasks(function, number, memory_bytes, trust._replace(markers=markers))
            for result in stack.enter_context(closing(tasks.results(chain(first, calls)))):
                forget_listings()  # its task may have written
                yield result
    else:
        yield from in_threads(local or function, chain(first, calls), local_threads)


def in_threads[T](function: Callable[..., T], calls: Iterable[tuple[Any, ...]], number: int) -> Generator[T]:
    """`each` in so many threads of this process."""
    if number <= 1:
        yield from (function(*call) for call in calls)
        return
    abandoned = threading.Event()
    pool = ThreadPoolExecutor(number, initializer=_abandoned.set, initargs=(abandoned,))
    running: deque[Future[T]] = deque()

    def next_result() -> T:
        result = running.popleft().result()
        catch_up()
        return result

    try:
        for call in calls:
            running.append(pool.submit(with_claims(function), *call))
            if len(running) >= 4 * number:
                yield next_result()
        while running:
            yield next_result()
    finally:
        abandoned.set()
        pool.shutdown(cancel_futures=True)


def stop_if_abandoned() -> None:
    """In a thread of `in_threads`, raise CancelledError if nobody wants its result any more.

    Ctrl-C reaches only the main thread, which then waits for the others. So a long wait calls this now and then.
    """
    if (abandoned := _abandoned.get()) and abandoned.is_set():
        raise CancelledError


class _Capacity(NamedTuple):
    cpus: float
    memory_bytes: int


class _Outcome(NamedTuple):
    node: str
    host: str
    seconds: float
    error: Exception | None
    cpu_s: float = 0.0


@dataclass(eq=False)
class _Task:
    """One call. `failures` are those of its earlier attempts. The last one's `error` is final without a `result`."""

    call: tuple[Any, ...]
    attempt: Attempt = field(default_factory=Attempt)
    result: Any = None
    deaths: int = 0
    failures: tuple[Failure, ...] = ()
    error: Exception | None = None
    submitted_at: float = 0.0
    avoided: Collection[str] = ()
    memory_bytes: int = 0
    moved_from: tuple[str, ...] = ()
    is_cancelled: bool = False  # its present attempt, in order to move it
    is_over: bool = False


class _RayTasks:
    """The calls of one function on Ray. Each has `_width` CPUs."""

    def __init__(self, function: Callable[..., Any], number: int | None, memory_bytes: int, trust: Trust) -> None:
        import ray

        self._function, self._trust, self._health = function, trust, trust.health or health_of_tasks()
        self._memory_bytes = memory_bytes
        self._nodes, unfit = _capacities(), trust.unfit()
        largest = max((size.cpus for node, size in self._nodes.items() if node not in unfit), default=1)
        self._width = max(1, int(min(_share() // number, largest, _MOST_CPUS))) if number else 1
        # Ray's own retries would begin while the lost attempt may still write.
        self._remote = ray.remote(num_cpus=self._width, num_returns=2, max_retries=0)(_call)
        self._run = Run(trust.markers, TASKS)
        self._running: dict[Any, _Task] = {}
        self._seconds: deque[float] = deque(maxlen=_USUAL)
        self._fastest_s: dict[str, float] = {}  # by node

    def results(self, calls: Iterator[tuple[Any, ...]]) -> Generator[Any]:
        import ray
        from ray.exceptions import ObjectLostError, RayError

        ordered: deque[_Task] = deque()
        try:
            while True:
                # Results that wait behind a slow task do not count as running, or that task would idle the cluster.
                at_once = max(1, _share() // self._width)
                for call in islice(calls, max(0, min(at_once - len(self._running), 8 * at_once - len(ordered)))):
                    ordered.append(_Task(call))
                    self._submit(ordered[-1])
                if not ordered:
                    return
                if not ordered[0].is_over:
                    self._wait(is_idle=len(self._running) < at_once)
                elif ordered[0].result is not None:
                    try:
                        result = ray.get(ordered[0].result)
                    except ObjectLostError as error:  # with its node
                        self._repeat_lost(ordered[0], error)
                        continue
                    ordered.popleft()
                    yield result
                elif failure := ordered.popleft().error:
                    raise failure
        except RayError as error:
            raise OSError(f"a Ray worker died repeatedly; is memory short? ({str(error).splitlines()[0]})") from error
        finally:
            self._end()

    def _end(self) -> None:
        import ray

        try:
            if self._running and ray.is_initialized():
                # Ray still runs a task that is cancelled right after its submission, and its answer aborts the driver.
                for status in ray.wait(list(self._running), num_returns=len(self._running), timeout=_SETTLE_S)[1]:
                    ray.cancel(status, force=True)
        finally:
            self._run.close()

    def _has_node_beyond(self, nodes: Collection[str]) -> bool:
        return bool(self._nodes_beyond(nodes))

    def _nodes_beyond(self, nodes: Collection[str]) -> list[_Capacity]:
        return [size for node, size in self._nodes.items() if size.cpus >= self._width and node not in nodes]

    def _memory_request(self, avoided: Collection[str]) -> int:
        """Return no more than a usable node has, because Ray would wait for a larger node forever."""
        largest = max((size.memory_bytes for size in self._nodes_beyond(avoided)), default=0)
        return min(self._memory_bytes, largest)

    def _excluded(self, task: _Task) -> set[str]:
        return {*self._trust.unfit(), *(failure.place for failure in task.failures)}

    def _submit(self, task: _Task) -> None:
        avoided = self._excluded(task)
        suspects = {*self._health.record.suspects(), *task.moved_from}
        if self._has_node_beyond(avoided | suspects):
            avoided |= suspects
        task.avoided, task.memory_bytes = avoided, self._memory_request(avoided)
        remote = self._remote.options(memory=task.memory_bytes, **avoiding(avoided))
        task.attempt, task.is_over = self._run.attempt(), False
        status, task.result = remote.remote(self._function, task.call, self._width, self._trust.markers, task.attempt)
        self._running[status] = task
        task.submitted_at, task.is_cancelled = time.monotonic(), False

    def _wait(self, *, is_idle: bool) -> None:
        import ray
        from ray.exceptions import RayError

        if not ray.wait(list(self._running), num_returns=1, timeout=_SHARE_S)[0]:
            self._nodes = _capacities()
            self._cancel_stranded()
            if is_idle and self._seconds:
                self._leave_slow_nodes()
        for status in ray.wait(list(self._running), num_returns=len(self._running), timeout=0)[0]:
            task = self._running.pop(status)
            try:
                self._settle(task, ray.get(status))
            except RayError as error:
                self._repeat_lost(task, error)

    def _repeat_lost(self, task: _Task, error: Exception) -> None:
        """Run a task again whose attempt was cancelled or has died, or raise the error. Two never write at once."""
        from ray.exceptions import OutOfMemoryError, RayTaskError

        was_crowded_out = isinstance(error, OutOfMemoryError) and bool(self._running)
        task.deaths += not (task.is_cancelled or was_crowded_out)
        if task.deaths >= _DEATHS or (isinstance(error, RayTaskError) and not task.is_cancelled):
            raise error
        self._run.revoke(task.attempt.name)
        self._nodes = _capacities()
        self._submit(task)

    def _has_lost_its_run(self, task: _Task) -> bool:
        """Return whether another command has revoked the run of this task. Then a new one is open."""
        if not self._run.is_open():
            self._run.close()
            self._run = Run(self._trust.markers, TASKS)
        return task.attempt.runs != self._run.attempt().runs

    def _settle(self, task: _Task, outcome: _Outcome) -> None:
        if isinstance(outcome.error, Revoked) and self._has_lost_its_run(task):
            self._submit(task)
            return
        self._health.hosts[outcome.node] = outcome.host
        if outcome.error is None:
            self._health.succeeded(outcome.node, health_record.TASKS)
            self._health.blame(task.failures, outcome.node)
            count_elsewhere(outcome.cpu_s)
            self._seconds.append(outcome.seconds)
            self._fastest_s[outcome.node] = min(outcome.seconds, self._fastest_s.get(outcome.node, math.inf))
            task.is_over = True
            return
        is_certain = isinstance(outcome.error, NotShared)
        task.failures += (Failure(health_record.TASKS, outcome.node, "", str(outcome.error), is_certain),)
        task.error, task.result, self._nodes = outcome.error, None, _capacities()
        if self._health.is_final(task.failures, self._has_node_beyond(self._excluded(task))):
            task.is_over = True
        else:
            self._submit(task)

    def _cancel_stranded(self) -> None:
        """Cancel the tasks whose last suitable node is lost. They are submitted again for the nodes that are left."""
        import ray

        for status, task in self._running.items():
            is_too_large = task.memory_bytes > self._memory_request(task.avoided)
            needs_suspect = not self._has_node_beyond(task.avoided) and self._has_node_beyond(self._excluded(task))
            if not task.is_cancelled and (is_too_large or needs_suspect):
                task.is_cancelled = True
                ray.cancel(status, force=True)

    def _leave_slow_nodes(self) -> None:
        """Cancel the late tasks of nodes that have done none in good time. Each moves once: it may just be long."""
        import ray
        from ray.experimental import internal_kv as store

        usual_s = median(self._seconds)
        late_s = SLOW * usual_s
        for status, task in self._running.items():
            taken_s = time.monotonic() - task.submitted_at
            if task.moved_from or taken_s < max(_SLOW_S, late_s):
                continue
            place = store._internal_kv_get(status.task_id().hex(), namespace=_NODES_OF_TASKS) or b""
            node, _, host = place.decode().partition(" ")
            is_slow = node and self._fastest_s.get(node, math.inf) > late_s
            if is_slow and self._has_node_beyond({node, *self._health.record.suspects(), *self._trust.unfit()}):
                self._health.hosts[node] = host
                self._health.set_aside_as_slow(node, health_record.TASKS, taken_s / usual_s)
                task.moved_from, task.is_cancelled = (node,), True
                ray.cancel(status, force=True)


def _share() -> int:
    return max(1, int(_connect.get()() or 1))


def _capacities() -> dict[str, _Capacity]:
    import ray

    alive = {node["NodeID"]: node["Resources"] for node in ray.nodes() if node["Alive"]}
    return {node: _Capacity(has.get("CPU", 0), int(has.get("memory", 0))) for node, has in alive.items()}


def avoiding(nodes: Collection[str]) -> dict[str, Any]:
    """Return the options that keep a Ray task or actor off these nodes."""
    return {"label_selector": {"ray.io/node-id": f"!in({','.join(sorted(nodes))})"}} if nodes else {}


def _call[T](
    function: Callable[..., T], call: tuple[Any, ...], cpus: int, markers: Sequence[str], attempt: Attempt
) -> tuple[_Outcome, T | None]:
    import ray
    from ray.experimental import internal_kv as store

    context, began = ray.get_runtime_context(), time.monotonic()
    node, host = context.get_node_id(), socket.gethostname()
    store._internal_kv_put(context.get_task_id(), f"{node} {host}", namespace=_NODES_OF_TASKS)
    _threads.set(cpus)
    clock = CpuClock()
    try:
        if problem := unseen(markers):
            raise NotShared(problem)
        with waiting_for_stores(is_worker=True), writing_as(attempt):
            result = function(*call)
        if problem := unseen(markers):
            raise NotShared(problem)
    except Exception as error:  # the driver raises it, unless another node does better
        problem = unseen(markers) if isinstance(error, Revoked) else None  # as when its folder is unmounted
        return _Outcome(node, host, time.monotonic() - began, NotShared(problem) if problem else error), None
    finally:
        store._internal_kv_del(context.get_task_id(), namespace=_NODES_OF_TASKS)
    return _Outcome(node, host, time.monotonic() - began, None, clock.lap()), result
