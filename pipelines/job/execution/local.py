"""The local executor: each process takes an item through all stages, so no core waits for another's stage.

Where a stage takes batches, a process keeps the segments of several items until it has one (`workers.process`).
"""

import signal
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from multiprocessing.connection import wait
from typing import Any
from uuid import uuid4

import pyarrow as pa

from curation.dataset.attempts import shared_claim
from pipelines.errors import Refused
from pipelines.job.execution._local_meter import LocalMeter
from pipelines.job.execution.executor import BATCH_BYTES, Event, Outcome, Stage
from workers import watchdog
from workers.child import Child
from workers.process import Entered, Gathering, StageChain
from workers.source import OVERDUE

_STARTS = 3  # in a row that may fail, as on Ray
_WAIT_S = 30.0  # for a batch to fill. The process reads meanwhile, so the wait only adds to what a kill loses
_BATCHES_EACH = 2  # at least, of a job's items for each process, so that all finish at about the same time


@dataclass
class _Process:
    child: Child
    name: str  # of its watchdog
    is_busy: bool = False
    item: str | None = None  # that it reads
    kept: list[str] = field(default_factory=list)  # items that it has read, and whose last segments wait for a batch
    has_kept_item: bool = False  # segments of `item` wait too
    is_scoring: bool = False
    loaded: bool = False


class LocalExecutor:
    """An `Executor` of `number` processes, which start together with the first item.

    `spare`: the stages and the number of further processes, which start if there are more items than at first.
    `items`: how many there will be, at most.
    """

    def __init__(
        self, stages: Sequence[Stage], number: int, spare: tuple[Sequence[Stage], int] = ((), 0), *, items: int = 0
    ) -> None:
        self._stages, self._spare_stages = (
            [(stage.actor, stage.arguments) for stage in some] for some in (stages, spare[0] or stages)
        )
        self._number, self._at_first, self.capacity = number, number, number + spare[1]
        self._processes: dict[Any, _Process] = {}
        self._failed_starts, self._limits = 0, stages[0].limits
        batch = max(stage.batch for stage in stages)
        if number > 1:
            batch = min(batch, items // (_BATCHES_EACH * number))
        self._gathering = Gathering(batch, BATCH_BYTES, _WAIT_S) if batch > 1 else None
        self._suspects: set[str] = set()  # a process has died with them, so they share none with others
        self.meter = LocalMeter(stages)

    def expect(self, items: int) -> None:
        self._stages, self._number = self._spare_stages, self.capacity

    def has_room(self) -> bool:
        return sum(each.is_busy for each in self._processes.values()) < self._number

    def submit(self, item: str, block: pa.Table) -> None:
        while self._at_first:
            self._at_first -= 1
            self._start()
        process = next((each for each in self._processes.values() if not each.is_busy), None) or self._start()
        process.item, process.is_busy = item, True
        process.child.send((block, item in self._suspects))

    def _start(self) -> _Process:
        name = uuid4().hex
        is_metered = True
        arguments = (self._stages, self._limits, name, self._gathering, is_metered, shared_claim())
        process = _Process(Child(StageChain, arguments), name)
        self._processes[process.child.connection] = process
        return process

    def wait(self) -> Iterator[Event]:
        for process in self._processes.values():
            if process.kept and not process.is_busy:  # the caller has no more items for it
                process.is_busy = True
                process.child.send((None, True))
        for connection in wait(list(self._processes)):
            process = self._processes[connection]
            try:
                answer = process.child.connection.recv()
            except (EOFError, OSError):
                del self._processes[connection]
                self.meter.forget(process.name)
                yield from self._lost(process)
                continue
            if not process.loaded:
                if answer is not None:
                    raise Refused(answer)
                process.loaded, self._failed_starts = True, 0
            else:
                yield from self._answered(process, answer)

    def _answered(self, process: _Process, answer: Any) -> Iterator[Event]:
        done: list[str] = []
        if answer is None:
            if process.item is not None:
                (process.kept if process.has_kept_item else done).append(process.item)
            process.item, process.has_kept_item, process.is_busy = None, False, False
        elif isinstance(answer, Entered):
            self.meter.note(process.name, answer, process.item or ", ".join(process.kept))
        elif answer == "kept":
            process.has_kept_item = True
        elif answer == "scoring":
            process.is_scoring = True
        elif answer == "scored":
            done, process.kept = process.kept, []
            process.has_kept_item = process.is_scoring = False
        else:
            yield Event(*answer)
        self._suspects.difference_update(done)
        yield from (Event("done", item, {}) for item in done)

    def _lost(self, process: _Process) -> Iterator[Event]:
        """Blame the one item that the process was working on. If there were several, each is tried again alone."""
        outcome, reading = self._ended(process), [] if process.item is None else [process.item]
        at_work = reading
        if process.is_scoring:
            at_work = process.kept + (reading if process.has_kept_item else [])
        self._suspects.update(at_work)
        for item in process.kept + reading:
            yield Event(outcome if at_work == [item] else "moved", item, {})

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
