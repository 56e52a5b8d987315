"""Notice a hang, and name the rank that the others wait for. A collective operation that times out does not.

A thread of each rank publishes how far the rank has come. It uses the process group's store, which works while the
ranks are blocked. The first rank watches all of them, and the others watch the first.
"""

import json
import logging
import os
import socket
import threading
import time
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

import torch.distributed as dist

from model.data import faults
from model.training._groups import Ranks

log = logging.getLogger("clipmill.train")
STALL_S = 120.0
"""A rank that keeps the others waiting for this long is named, and again after each such period. It is also the
shortest default limit of a hang."""
LOADING = "loading data"
STARTING_NCCL = "starting NCCL"
_NCCL_START_S = 600.0  # thousands of ranks take minutes, and NCCL's own timeout does not cover its start
_NCCL_ADVICE = ". NCCL_DEBUG=INFO shows the network interface that it tries, and NCCL_SOCKET_IFNAME chooses another"
_STEPS_PER_HANG = 10  # the default limit, in the stage's longest steps
_UNTIMED_S = 3600.0  # for what no step has measured
_BEAT_S = 1.0
_BEATS_PER_STALL = 12  # at least
_BEATS_TO_ANSWER = 4  # a rank that lives has published again after so many
_NAMED = 4  # ranks in a message


class Stall(NamedTuple):
    """Why an attempt cannot continue, and the host that is to blame if there is just one."""

    cause: str
    host: str | None = None


class _Report(NamedTuple):
    """What a rank publishes.

    Attributes:
        marks: counts the points that it has passed, which are the same on all ranks.
        is_timed: its activity is a part of a step of which one has been measured.
        has_left: it has failed, or knows that another one has, and is ending.
    """

    beat: int
    marks: int
    activity: str
    is_timed: bool
    has_left: bool
    host: str
    pid: int


class StallWatch:
    """All ranks call `mark` at the same points of a run, inside `watching`.

    Args:
        limit_s: after which a hang ends the attempt; 0 is never, and None follows the measured steps.
        end: called in the watch's thread when the attempt is over. Gets None where another rank says why.

    Attributes:
        first_cause: that of the rank that left first, once this rank knows it.
    """

    def __init__(
        self, ranks: Ranks, limit_s: float | None = 0.0, end: Callable[[Stall | None], None] = lambda _: None
    ) -> None:
        self._ranks, self._limit_s, self._end = ranks, limit_s, end
        self._own = _Report(0, 0, "starting", False, False, socket.gethostname(), os.getpid())
        self._has_left = False
        self.first_cause = ""
        self._step_s: dict[Hashable, float] = {}
        self._store: dist.Store | None = None
        self._is_store_gone = False
        self._watched = list(range(ranks.world)) if ranks.first else [0]
        self._reports = [self._own]  # of the watched ranks

    def mark(self, activity: str, step_kind: Hashable = None) -> None:
        """Note what this rank begins now.

        Args:
            step_kind: for a part of a step, what its duration depends on. The first step of a kind may compile, and
                so has a far longer limit, like anything that is not a step.
        """
        is_timed = step_kind in self._step_s
        self._own = self._own._replace(marks=self._own.marks + 1, activity=activity, is_timed=is_timed)

    @property
    def activity(self) -> str:
        """What this rank began last."""
        return self._own.activity

    def measured(self, step_kind: Hashable, seconds: float) -> None:
        """Note how long a step took."""
        self._step_s = self._step_s | {step_kind: seconds}

    def forget_steps(self) -> None:
        """Begin another stage."""
        self._step_s = {}

    @property
    def limit_s(self) -> float:
        """How long a step may stand still, or a rank may be silent."""
        if self._limit_s is not None:
            return self._limit_s or float("inf")
        return max(STALL_S, _STEPS_PER_HANG * max(self._step_s.values(), default=0.0))

    @contextmanager
    def watching(self) -> Iterator[None]:
        """A collective operation."""
        done = threading.Event()
        if self._ranks.world > 1:
            # A connection of its own: the group's is locked while this rank waits there for others.
            self._store = dist.PrefixStore("stalls", dist.distributed_c10d._get_default_store().clone())
            self._publish(0)
            dist.barrier(self._ranks.control)  # so that every rank's key is there
            self._reports = self._read()
        # Two threads, because a call to a store whose host is gone does not return.
        threads = [threading.Thread(target=work, args=(done,), daemon=True) for work in (self._exchange, self._watch)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            done.set()
            for thread in threads:
                thread.join(timeout=1)

    def leave(self, cause: str = "") -> None:
        """Tell the others that this rank is ending, so that none of them waits for it or takes it for killed."""
        self._has_left = True
        if self._store is not None:
            with suppress(RuntimeError):
                self._offer_cause(cause)
                self._publish(self._own.beat)

    def find_lost(self) -> Stall | None:
        """After a collective operation has failed, name the ranks that ended without a word. Takes a few seconds.

        If there is none, the first rank returns the first cause that any rank has given.
        """
        if not self._speaks or self._store is None:
            return None
        before = self._reports
        time.sleep(_BEATS_TO_ANSWER * self._beat_s)
        lost = []
        for rank, then, now in zip(self._watched, before, self._reports, strict=True):
            has_answered = now.beat - then.beat > 1 or now.has_left
            if rank != self._ranks.rank and not has_answered:
                lost.append(rank)
        could_answer = not (self._is_store_gone and self._ranks.first)
        if lost and could_answer:
            return self._stall("", lost, "was killed or has crashed")
        return Stall(self.first_cause) if self.first_cause and self._ranks.first else None

    @property
    def _speaks(self) -> bool:
        """The last rank speaks for the first, as it is on another host where there are several."""
        return self._ranks.rank in (0, self._ranks.world - 1)

    @property
    def _beat_s(self) -> float:
        return min(_BEAT_S, STALL_S / _BEATS_PER_STALL, self.limit_s / _BEATS_PER_STALL)

    def _publish(self, beat: int) -> None:
        assert self._store is not None
        has_left = self._has_left or any(each.has_left for each in self._reports)  # the first rank passes it on
        self._store.set(str(self._ranks.rank), json.dumps(self._own._replace(beat=beat, has_left=has_left)))

    def _offer_cause(self, cause: str) -> None:
        """The store keeps the first that is not empty. Later errors are mostly its consequences."""
        assert self._store is not None
        stored = self._store.compare_set("cause", "", cause.encode(errors="replace").decode())
        self.first_cause = stored.decode() or self.first_cause

    def _read(self) -> list[_Report]:
        assert self._store is not None
        return [_Report(*json.loads(each)) for each in self._store.multi_get(list(map(str, self._watched)))]

    def _exchange(self, done: threading.Event) -> None:
        beat = 0
        while not done.wait(self._beat_s):
            beat += 1
            if self._store is None:
                self._reports = [self._own._replace(beat=beat)]
                continue
            try:
                self._publish(beat)
                self._reports = self._read()
                if any(each.has_left for each in self._reports):
                    self._offer_cause("")
            except RuntimeError:  # the store went with its process
                self._is_store_gone = True
                return

    def _watch(self, done: threading.Event) -> None:
        """Time is counted in this thread's own beats, so a run that is suspended as a whole has not hung."""
        before = self._reports
        silent_s = dict.fromkeys(self._watched, 0.0)
        still_s = named_at_s = 0.0
        while not done.wait(beat_s := self._beat_s):
            reports = self._reports
            if self._is_store_gone or any(each.has_left for each in reports):
                # This rank may be about to raise the same error. If not, it waits in a collective operation.
                if not done.wait(_BEATS_TO_ANSWER * _BEAT_S) and not self._has_left:
                    self._end(self.find_lost())
                return
            for rank, then, now in zip(self._watched, before, reports, strict=True):
                silent_s[rank] = silent_s[rank] + beat_s if now.beat == then.beat else 0.0
            still_s += beat_s
            if [each.marks for each in reports] != [each.marks for each in before]:
                still_s = named_at_s = 0.0
            before = reports
            silent = [rank for rank in self._watched if silent_s[rank] >= _BEATS_TO_ANSWER * beat_s]
            if max(silent_s.values()) >= self.limit_s or (self._ranks.first and still_s >= self._allowed_s(reports)):
                self._end(self._diagnose(still_s, silent) if self._speaks else None)
                return
            if still_s - named_at_s >= STALL_S and self._speaks and self._is_suspicious(silent):
                named_at_s = still_s
                log.error("%s. `py-spy dump --pid PID` there shows its stack", self._diagnose(still_s, silent).cause)

    def _allowed_s(self, reports: Sequence[_Report]) -> float:
        """How long no rank may pass a mark, though all of them respond."""
        if any(each.activity == LOADING for each in reports):
            return self.limit_s + 2 * faults.PATIENCE_S  # a read gives up by itself, and then the ranks can save
        if all(each.is_timed for each in reports):
            return self.limit_s
        if self._ranks.world == 1:
            return float("inf")
        is_starting_nccl = any(each.activity == STARTING_NCCL for each in reports)
        return max(self.limit_s, _NCCL_START_S if is_starting_nccl else _UNTIMED_S)

    def _is_suspicious(self, silent: list[int]) -> bool:
        return bool(silent or self._behind()) or self.activity == STARTING_NCCL

    def _behind(self) -> list[int]:
        furthest = max(each.marks for each in self._reports)
        return [rank for rank, each in zip(self._watched, self._reports, strict=True) if each.marks < furthest]

    def _diagnose(self, still_s: float, silent: list[int]) -> Stall:
        opening = f"no progress for {still_s:.0f} s: "
        if len(silent) == self._ranks.world > 1:  # the first rank does not even hear itself
            return Stall(f"{opening}the launcher's store does not respond")
        if silent:
            return self._stall(opening, silent, "does not respond")
        if behind := self._behind():
            return self._stall(opening, behind, f"is still {self._reports[behind[0]].activity}")
        advice = _NCCL_ADVICE if self.activity == STARTING_NCCL else ""
        return Stall(f"{opening}every rank is still {self.activity}{advice}")

    def _stall(self, opening: str, ranks: list[int], state: str) -> Stall:
        reports = dict(zip(self._watched, self._reports, strict=True))
        named = [f"rank {rank} ({reports[rank].host}, pid {reports[rank].pid}) {state}" for rank in ranks[:_NAMED]]
        if len(ranks) > _NAMED:
            named.append(f"and {len(ranks) - _NAMED} more")
        hosts = {reports[rank].host for rank in ranks}
        return Stall(opening + "; ".join(named), hosts.pop() if len(hosts) == 1 else None)
