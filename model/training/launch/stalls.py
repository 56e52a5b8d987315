"""Name the rank that the others wait for. A collective operation that times out does not say which one that is.

A thread of each rank publishes how far the rank has come. It uses the process group's store, which works while the
ranks are blocked.
"""

from __future__ import annotations

import json
import logging
import os
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

import torch.distributed as dist

from model.training.launch.ranks import Ranks

log = logging.getLogger("clipmill.train")
STALL_S = 120.0
"""A rank that keeps the others waiting for this long is named, and again after each such period."""
_BEATS_PER_STALL = 12
_NAMED = 4  # ranks in a message


class _Report(NamedTuple):
    """What a rank publishes. `marks` counts the points that it has passed, which are the same on all ranks."""

    beat: int
    marks: int
    activity: str
    process: str


class StallWatch:
    """All ranks call `mark` at the same points of a stage, inside `watching`."""

    def __init__(self, ranks: Ranks) -> None:
        self._ranks = ranks
        self._progress = (0, "starting")
        self._process = f"{socket.gethostname()}, pid {os.getpid()}"

    def mark(self, activity: str) -> None:
        """Note what this rank begins now."""
        self._progress = (self._progress[0] + 1, activity)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """A collective operation."""
        if self._ranks.world == 1:
            yield
            return
        store, done = dist.PrefixStore("stalls", dist.distributed_c10d._get_default_store()), threading.Event()
        self._publish(store, 0)
        dist.barrier(self._ranks.control)  # so that every rank's key is there
        thread = threading.Thread(target=self._watch, args=(store, done), name="stall watch", daemon=True)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join(timeout=1)

    def _publish(self, store: dist.Store, beat: int) -> None:
        store.set(str(self._ranks.rank), json.dumps(_Report(beat, *self._progress, self._process)))

    def _watch(self, store: dist.Store, done: threading.Event) -> None:
        beat, since = 0, time.monotonic()
        then: list[_Report] = []
        with suppress(RuntimeError):  # the store went with its rank, which the next collective operation reports
            while not done.wait(STALL_S / _BEATS_PER_STALL):
                beat += 1
                self._publish(store, beat)
                if self._ranks.rank > 1:  # the first rank watches all, and the second one watches it
                    continue
                now = [_Report(*json.loads(each)) for each in store.multi_get(list(map(str, range(self._ranks.world))))]
                if [each.marks for each in now] != [each.marks for each in then]:
                    then, since = now, time.monotonic()
                elif time.monotonic() - since >= STALL_S:
                    self._report(then, now)
                    then, since = now, time.monotonic()

    def _report(self, then: list[_Report], now: list[_Report]) -> None:
        # A frozen process may have published its last report early, or just after `then` was read.
        silent = [rank for rank, each in enumerate(now) if each.beat - then[rank].beat <= 1]
        furthest = max(each.marks for each in now)
        stalled = silent or [rank for rank, each in enumerate(now) if each.marks < furthest]
        if not stalled or not (self._ranks.first or 0 in silent):
            return
        stalled.sort(key=lambda rank: now[rank].marks)
        named = "; ".join(
            f"rank {rank} ({now[rank].process}) " + ("does not respond" if silent else f"is still {now[rank].activity}")
            for rank in stalled[:_NAMED]
        )
        more = f"; and {len(stalled) - _NAMED} more" if len(stalled) > _NAMED else ""
        log.error("no progress for %.0f s: %s%s. `py-spy dump --pid PID` there shows its stack", STALL_S, named, more)
