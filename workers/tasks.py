"""Call a function many times: as Ray tasks where the job has a cluster, else in this process.

The steps after scoring use it (packing, deduplication, shards, trainer folders). Their functions read and write the
storage themselves and return little, so no media passes through the driver. A task whose worker dies runs again, so a
function must be safe to repeat.
"""

import threading
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import chain, islice
from typing import Any, TypeVar

from curation.machine import cpu_count

_T = TypeVar("_T")
_connect: ContextVar[Callable[[], float | None]] = ContextVar("connect", default=lambda: None)
_threads: ContextVar[int | None] = ContextVar("threads", default=None)
_abandoned: ContextVar[threading.Event | None] = ContextVar("abandoned", default=None)
_SETTLE_S = 1.0
_MOST_CPUS = 8  # of one task; a larger one would wait long for room on a shared cluster


@contextmanager
def using(connect: Callable[[], float | None]) -> Iterator[None]:
    """In this block, `each` calls `connect`, which connects to Ray and returns the CPUs to use; None for no Ray."""
    token = _connect.set(connect)
    try:
        yield
    finally:
        _connect.reset(token)


def threads() -> int:
    """How many threads the caller may keep busy: its task's CPUs, or those of this machine."""
    return _threads.get() or cpu_count()


def each(
    function: Callable[..., _T],
    calls: Iterable[tuple[Any, ...]],
    *,
    local: Callable[..., _T] | None = None,
    local_threads: int = 1,
    number: int | None = None,
) -> Generator[_T, None, None]:
    """`function(*call)` for every call, in order. Only a few calls are taken ahead. Raises what the function raises.

    Args:
        local: replaces `function` in this process, where it can report progress.
        local_threads: calls at once in this process.
        number: about how many calls there are, if the function can use `threads()`: few calls get several CPUs each.

    Raises:
        OSError: a task's worker died at every attempt.
    """
    calls = iter(calls)
    first = list(islice(calls, 2))
    cpus = _connect.get()() if len(first) > 1 else None  # a single call gains nothing from a cluster
    if cpus:
        yield from _on_ray(function, chain(first, calls), max(1, int(cpus)), number)
    else:
        yield from in_threads(local or function, chain(first, calls), local_threads)


def in_threads(function: Callable[..., _T], calls: Iterable[tuple[Any, ...]], number: int) -> Generator[_T, None, None]:
    """`each` in so many threads of this process."""
    if number <= 1:
        yield from (function(*call) for call in calls)
        return
    abandoned = threading.Event()
    pool = ThreadPoolExecutor(number, initializer=_abandoned.set, initargs=(abandoned,))
    running: deque[Future[_T]] = deque()
    try:
        for call in calls:
            running.append(pool.submit(function, *call))
            if len(running) >= 4 * number:
                yield running.popleft().result()
        while running:
            yield running.popleft().result()
    finally:
        abandoned.set()
        pool.shutdown(cancel_futures=True)


def stop_if_abandoned() -> None:
    """In a thread of `in_threads`, raise CancelledError if nobody wants its result any more.

    Ctrl-C reaches only the main thread, which then waits for the others. So a long wait calls this now and then.
    """
    if (abandoned := _abandoned.get()) and abandoned.is_set():
        raise CancelledError


def _on_ray(
    function: Callable[..., _T], calls: Iterator[tuple[Any, ...]], cpus: int, number: int | None
) -> Iterator[_T]:
    import ray
    from ray.exceptions import RayError, RayTaskError

    largest = max(node["Resources"].get("CPU", 0) for node in ray.nodes() if node["Alive"])
    width = max(1, int(min(cpus // number, largest, _MOST_CPUS))) if number else 1
    task, at_once = ray.remote(num_cpus=width)(_call), cpus // width
    ordered: deque[Any] = deque()
    running: set[Any] = set()
    try:
        while True:
            # Results that wait behind a slow task do not count as running, or that task would idle the cluster.
            for call in islice(calls, min(at_once - len(running), 8 * at_once - len(ordered))):
                ordered.append(task.remote(function, call, width))
                running.add(ordered[-1])
            if not ordered:
                return
            if ordered[0] in running:
                ray.wait(list(running), num_returns=1)
                running.difference_update(ray.wait(list(running), num_returns=len(running), timeout=0)[0])
            else:
                yield ray.get(ordered.popleft())
    except RayTaskError as error:
        raise error.cause from None
    except RayError as error:
        raise OSError(f"a Ray worker died repeatedly; is memory short? ({str(error).splitlines()[0]})") from error
    finally:
        if running and ray.is_initialized():
            # Ray still runs a task that is cancelled right after its submission, and its answer then aborts the driver.
            for each_task in ray.wait(list(running), num_returns=len(running), timeout=_SETTLE_S)[1]:
                ray.cancel(each_task, force=True)  # the next run must find nobody writing


def _call(function: Callable[..., _T], call: tuple[Any, ...], cpus: int) -> _T:
    _threads.set(cpus)
    return function(*call)
