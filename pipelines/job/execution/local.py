"""The local executor: each process takes an item through all stages, so no core waits for another's stage."""

import signal
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from multiprocessing.connection import wait
from typing import Any
from uuid import uuid4

import pyarrow as pa

from pipelines.job.errors import Refused
from pipelines.job.execution.executor import Event, Outcome, Stage
from workers import watchdog
from workers.child import Child
from workers.process import StageChain
from workers.source import OVERDUE

_STARTS = 3  # in a row that may fail, as on Ray


@dataclass
class _Process:
    child: Child
    name: str  # of its watchdog
    item: str | None = None
    loaded: bool = False


class LocalExecutor:
    """An `Executor` of `number` processes, which start together with the first item.

    `spare`: the stages and the number of further processes, which start if there are more items than at first.
    """

    def __init__(self, stages: Sequence[Stage], number: int, spare: tuple[Sequence[Stage], int] = ((), 0)) -> None:
        self._stages, self._spare_stages = (
            [(stage.actor, stage.arguments) for stage in some] for some in (stages, spare[0] or stages)
        )
        self._number, self._at_first, self.capacity = number, number, number + spare[1]
        self._processes: dict[Any, _Process] = {}
        self._failed_starts, self._limits = 0, stages[0].limits

    def expect(self, items: int) -> None:
        self._stages, self._number = self._spare_stages, self.capacity

    def has_room(self) -> bool:
        return sum(each.item is not None for each in self._processes.values()) < self._number

    def submit(self, item: str, block: pa.Table) -> None:
        while self._at_first:
            self._at_first -= 1
            self._start()
        process = next((each for each in self._processes.values() if each.item is None), None) or self._start()
        process.item = item
        process.child.send(block)

    def _start(self) -> _Process:
        name = uuid4().hex
        process = _Process(Child(StageChain, (self._stages, self._limits, name)), name)
        self._processes[process.child.connection] = process
        return process

    def wait(self) -> Iterator[Event]:
        for connection in wait(list(self._processes)):
            process = self._processes[connection]
            try:
                answer = process.child.connection.recv()
            except (EOFError, OSError):
                del self._processes[connection]
                outcome = self._ended(process)
                if process.item is not None:
                    yield Event(outcome, process.item, {})
                continue
            if not process.loaded:
                if answer is not None:
                    raise Refused(answer)
                process.loaded, self._failed_starts = True, 0
            elif answer is not None:
                yield Event(*answer)
            else:
                item, process.item = str(process.item), None
                yield Event("done", item, {})

    def _ended(self, process: _Process) -> Outcome:
        """What becomes of the item of a process that has died. Raises Refused if processes cannot start."""
        code = process.child.end()
        if process.loaded:
            return watchdog.verdict(process.name) or ("timeout" if code == OVERDUE else "crashed")
        self._failed_starts += 1
        if self._failed_starts < _STARTS:
            return "moved"  # it never saw the item
        how = f"exit code {code}" if code >= 0 else f"signal {-code}, {signal.strsignal(-code)}"
        hint = "; is memory short? Lower resources.cpus, or choose smaller models" if code == -signal.SIGKILL else ""
        said = f"; the last one wrote: {process.child.last_words}" if process.child.last_words else ""
        raise Refused(f"the workers end while they load their models ({how}){hint}{said}")

    def close(self) -> None:
        for process in self._processes.values():
            process.child.end()
