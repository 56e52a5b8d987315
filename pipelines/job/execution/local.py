"""The local executor: each process takes an item through all stages, so no core waits for another's stage.

Where a stage takes batches, a process keeps the segments of several items until it has one (`workers.process`).
"""

import signal
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from multiprocessing.connection import wait
from typing import Any
from uuid import uuid4

import pyarrow as pa

from curation import watchdog
from curation.storage.attempts import shared_claim
from curation.url_secrets import without_secrets
from pipelines.errors import Refused
from pipelines.job.execution._fetch_ahead import input_for, next_for, object_of
from pipelines.job.execution._queue import Block, places_for
from pipelines.job.execution.executor import BATCH_BYTES, Event, Outcome, Stage
from pipelines.report.usage import MOST_STALLS, STALLED_S, NodeUsage, StageUsage, Stall, Totals, Usage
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
    upcoming: Block | None = None  # that it fetches meanwhile
    kept: list[str] = field(default_factory=list)  # items that it has read, and whose last segments are not stored yet
    has_kept_item: bool = False  # segments of `item` wait too
    is_scoring: bool = False
    loaded: bool = False


class LocalExecutor:
    """An `Executor` of `number` processes, which start together with the first item.

    `spare`: the stages and the number of further processes, which start if there are more items than at first.
    `items`: how many there will be, at most.
    `uploads`: the dataset is on an object store, so a process reads on while its last segment is stored.
    """

    def __init__(
        self,
        stages: Sequence[Stage],
        number: int,
        spare: tuple[Sequence[Stage], int] = ((), 0),
        *,
        items: int = 0,
        uploads: bool = False,
    ) -> None:
        self._stages, self._spare_stages = (
            [(stage.actor, stage.arguments) for stage in some] for some in (stages, spare[0] or stages)
        )
        self._number, self._at_first, self.capacity = number, number, number + spare[1]
        self._processes: dict[Any, _Process] = {}
        self._failed_starts, self._limits, self._uploads = 0, stages[0].limits, uploads
        batch = max(stage.batch for stage in stages)
        if number > 1:
            batch = min(batch, items // (_BATCHES_EACH * number))
        self._gathering = Gathering(batch, BATCH_BYTES, _WAIT_S) if batch > 1 else None
        self._suspects: set[str] = set()  # a process has died with them, so they share none with others
        self._waiting: list[Block] = []
        self._fetches_ahead = False
        self.meter = LocalMeter(stages)

    def expect(self, items: int) -> None:
        self._stages, self._number = self._spare_stages, self.capacity

    def has_room(self) -> bool:
        return self._busy + len(self._waiting) < self._number * (2 if self._fetches_ahead else 1)

    def submit(self, item: str, block: pa.Table) -> None:
        while self._at_first:
            self._at_first -= 1
            self._start()
        address = object_of(block)
        self._waiting.append(Block(item, block, address=address))
        self._fetches_ahead |= address is not None

    @property
    def _busy(self) -> int:
        return sum(each.is_busy for each in self._processes.values())

    def _dispatch(self) -> None:
        while self._waiting and self._busy < self._number:
            process = next((each for each in self._processes.values() if not each.is_busy), None) or self._start()
            self._waiting.remove(block := next_for(process, self._processes.values(), self._waiting))
            process.item, process.is_busy = block.item, True
            process.child.send((input_for(process, block), block.item in self._suspects))

    def _start(self) -> _Process:
        name = uuid4().hex
        is_metered = True
        arguments = (self._stages, self._limits, name, self._gathering, is_metered, shared_claim(), self._uploads)
        process = _Process(Child(StageChain, arguments), name)
        self._processes[process.child.connection] = process
        return process

    def wait(self) -> Iterator[Event]:
        self._dispatch()
        for process in self._processes.values():
            if process.kept and not process.is_busy:  # the caller has no more items for it
                process.is_busy = True
                process.child.send((None, True))
        for connection in wait(list(self._processes)):
            process = self._processes[connection]
            try:
                answer = process.child.connection.recv()
            except EOFError, OSError:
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


# ----------------------------------------------------------------------------------------------------------------------
# The `Usage` of local processes, each of which is in one stage at a time.


class LocalMeter:
    """Adds up the time that the processes spend in each stage. Any thread may read it."""

    def __init__(self, stages: Sequence[Stage]) -> None:
        self._stages = stages
        self._on_gpu = [stage.name for stage in stages if stage.uses_gpus]
        self._totals = [Totals() for _ in stages]
        self._latest: dict[str, Entered] = {}
        self._items: dict[str, str] = {}
        self._lock = threading.Lock()

    def note(self, process: str, entered: Entered, item: str = "") -> None:
        """The process has left its last stage for this one."""
        with self._lock:
            self._items[process] = item
            if left := self._latest.get(process):
                self._count(self._totals, left, entered)
            self._latest[process] = entered
            if entered.stage is not None:
                totals, batch = self._totals[entered.stage], self._stages[entered.stage].batch
                totals.segments += entered.segments
                if batch > 1:
                    totals.add_batch(entered.clips, places_for(entered.clips, batch), 0.0, 0.0)

    def forget(self, process: str) -> None:
        """The process has died."""
        with self._lock:
            self._latest.pop(process, None)

    def read(self) -> Usage:
        """The usage so far. It includes the calls under way, since a captioner's can take minutes."""
        with self._lock:
            totals, processes = [replace(each) for each in self._totals], len(self._latest)
            for entered in self._latest.values():
                self._count(totals, entered, entered._replace(at=time.monotonic()))
        totals[0].segments = totals[1].segments  # a reader's segments are counted where they arrive
        stages = [self._usage_of(stage, processes, each) for stage, each in zip(self._stages, totals, strict=True)]
        node = NodeUsage(socket.gethostname(), {stage.name: processes for stage in stages})
        if not self._on_gpu:
            return Usage(stages, [node], processes, stalls=self._stalls())
        node.gpus["0"] = self._on_gpu
        return Usage(stages, [node], processes, 1, totals[0].actor_s, self._stalls())  # a job on a GPU has one process

    def _stalls(self) -> list[Stall]:
        with self._lock:
            at_work = [(each.at, each.stage, name) for name, each in self._latest.items() if each.stage is not None]
        stalls = []
        for since, stage, name in sorted(at_work)[:MOST_STALLS]:
            if (seconds := time.monotonic() - since) > STALLED_S:
                item = without_secrets(self._items[name])
                stalls.append(Stall(item, self._stages[stage].name, socket.gethostname(), seconds, _stack(name, since)))
        return stalls

    def _count(self, totals: Sequence[Totals], start: Entered, end: Entered) -> None:
        for each in totals:
            each.actor_s += end.at - start.at
        if start.stage is not None:
            totals[start.stage].busy_s += end.at - start.at
            totals[start.stage].cpu_s += end.cpu_s - start.cpu_s
            totals[start.stage].tokens += end.tokens - start.tokens

    def _usage_of(self, stage: Stage, processes: int, totals: Totals) -> StageUsage:
        totals.wall_s = totals.actor_s / max(1, processes)
        if stage.name in self._on_gpu:
            totals.gpu_s = totals.busy_s
            return StageUsage(stage.name, stage.key, "gpus", processes, 1 / len(self._on_gpu), 0, totals)
        return StageUsage(
            stage.name, stage.key, "server" if stage.prefetch_threads else "cpus", processes, 0, 0, totals
        )


@lru_cache(MOST_STALLS)
def _stack(process: str, since: float) -> str:
    return watchdog.stack(process)
