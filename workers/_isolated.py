"""A scorer in a process of its own. Native code cannot be interrupted, so a time limit needs a process to kill."""

import faulthandler
import math
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from curation import watchdog
from curation.errors import CannotScore
from curation.scoring.column import failure
from curation.scoring.custom import described
from curation.scoring.loaded import load
from curation.scoring.plan import Task
from curation.scoring.scorer import ClipInput, Context
from workers.child import CannotStart, Child

_SETUP_S = 3600.0  # it may download a model
_GRACE_S = 10.0


class Isolated:
    """Call it with clips to get their columns. After a crash or a timeout the next call starts a new process."""

    def __init__(self, task: Task, context: Context, clock: str) -> None:
        """`clock`: the name under which `spent` reports. Raises CannotStart."""
        self._task, self._context, self._clock = task, context, clock
        self._cpu_s = 0.0
        self._child: Child | None = None
        self._start()

    def __call__(self, clips: Sequence[ClipInput]) -> list[dict[str, Any]]:
        """Raises CannotScore, with the reason."""
        watchdog.allow(math.inf)  # the scorer has its own limit
        try:
            child = self._child or self._start()
            watchdog.include(child.pid)
            child.send([replace(clip, data=bytes(clip.data)) for clip in clips])
            rows, cpu_s = self._answer(child, self._task.scorer.timeout_s)
            self._answer(child, _SETUP_S)
        finally:
            watchdog.allow()
        self._cpu_s += cpu_s
        if isinstance(rows, str):
            raise CannotScore(rows, rows)
        return list(rows)

    def spent(self) -> dict[str, float]:
        """The process's CPU time since the last call."""
        seconds, self._cpu_s = self._cpu_s, 0.0
        return {self._clock: seconds}

    def _start(self) -> Child:
        child = Child(_Inside, (self._task, self._context), self._context.threads)
        try:
            problem = self._answer(child, _SETUP_S)
        except CannotScore as error:
            problem = error.reason
        if problem:
            child.end()
            raise CannotStart(f"scorer {self._task.scorer.name} cannot be set up: {problem}")
        self._child = child
        return child

    def _answer(self, child: Child, limit_s: float | None) -> Any:
        try:
            if child.connection.poll(limit_s):
                return child.connection.recv()
            problem = failure("timeout", f"no result after {limit_s:g} s")
        except EOFError, OSError:
            problem = failure("crashed", f"the scorer's process ended with exit code {child.end()}")
        child.end()
        self._child = None
        raise problem


class _Inside:
    def __init__(self, task: Task, context: Context) -> None:
        try:
            self._loaded = load(task, context, {})
        except (Exception, SystemExit) as error:  # the user's code
            raise CannotStart(described(error)) from None
        self._limit_s = task.scorer.timeout_s or _SETUP_S

    def __call__(self, clips: Sequence[ClipInput]) -> Iterator[tuple[Any, float]]:
        """Yields the rows or the reason why there are none, with the CPU time."""
        began = time.process_time()
        faulthandler.dump_traceback_later(self._limit_s + _GRACE_S, exit=True)  # should the parent be gone by then
        try:
            rows: Any = list(map(self._loaded.row_of, self._loaded.score(clips)))
        except CannotScore as error:
            rows = str(error.reason)
        except (Exception, SystemExit) as error:  # the boundary of one batch
            rows = f"scorer_error: {described(error)}"
        faulthandler.cancel_dump_traceback_later()
        yield rows, time.process_time() - began
