"""Run a function on the files of a table: as Ray tasks where there is a cluster, else in threads."""

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from itertools import chain, islice
from operator import length_hint
from typing import Any

from curation.machine import cpu_count
from workers.tasks import BlockValue, each

THREADS = min(4, cpu_count())
_WIDE_TASK_BYTES = 1536 << 20  # with the worker's own process; see tests/benchmarks/jobs/features.py
_WIDE_THREADS = min(2, THREADS)  # more would take one process beyond 2 GiB

Show = Callable[[str, int, int], None]
"""Is told a step, how many of its parts are done, and how many there are."""


def _quiet(step: str, done: int, parts: int) -> None:
    pass


_show: BlockValue[Show] = BlockValue("show", default=_quiet)


def wide_tasks[T](
    function: Callable[..., T], calls: Iterable[tuple[Any, ...]], local: Callable[..., T] | None = None
) -> Generator[T]:
    """Run `workers.tasks.each` on calls that handle whole rows or vectors, and so need much memory."""
    calls = iter(calls)
    first = list(islice(calls, 2))
    threads = min(len(first), _WIDE_THREADS)  # a single call stays in this thread, where it can start tasks itself
    yield from each(function, chain(first, calls), local=local, local_threads=threads, memory_bytes=_WIDE_TASK_BYTES)


def over_parts[T](
    function: Callable[..., T],
    parts: Iterable[Any],
    *arguments: Any,
    step: str,
    number: int | None = None,
    is_wide: bool = False,
) -> Iterator[T]:
    """`function(part, *arguments)` for each part, in order: as Ray tasks where there is a cluster, else in threads.

    `step` names the work for `showing`. `number`: of the parts, if they are made one by one.
    `is_wide`: a call holds all columns of its part, so a process runs one at a time.
    """
    show, number = _show.get(), length_hint(parts) if number is None else number
    threads = 1 if is_wide else THREADS
    if number == 1:  # there is no progress to show, and Ctrl-C would wait for a thread
        show, threads = _quiet, 1
    if number:
        show(step, 0, number)
    for done, result in enumerate(each(function, ((part, *arguments) for part in parts), local_threads=threads), 1):
        show(step, done, number)
        yield result


def show_step(step: str, done: int, files: int) -> None:
    """Progress inside a call of `over_parts`. It is shown only for a single part, which has no other progress."""
    _show.get()(step, done, files)


@contextmanager
def showing(show: Show) -> Iterator[None]:
    """In this block, `over_parts` reports its progress."""
    with _show.set_to(show):
        yield
