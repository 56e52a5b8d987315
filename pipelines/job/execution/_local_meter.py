"""The `Usage` of local processes, each of which is in one stage at a time."""

import socket
import threading
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache

from curation.url_secrets import without_secrets
from pipelines.job.execution._queue import places_for
from pipelines.job.execution.executor import Stage
from pipelines.report.usage import MOST_STALLS, STALLED_S, NodeUsage, StageUsage, Stall, Totals, Usage
from workers import watchdog
from workers.process import Entered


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
