"""One life of a run's ranks, under any launcher: how it begins, how far it gets, and what it leaves when it ends."""

import logging
import os
import secrets
import socket
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, Literal, NoReturn

import torch
import torch.distributed as dist

from curation.plural import plural
from model.training._groups import Ranks, on_first_rank
from model.training.launch import failures, torchrun
from model.training.launch.failures import Interrupted, RankLost
from model.training.launch.history import Fault, History, Position, Record, leave_fault
from model.training.launch.signals import StopRequest
from model.training.launch.stalls import Stall, StallWatch
from model.training.output_lock import RUN_ID, check_current
from model.training.run_file.config import TrainConfig
from model.training.step.layout import Footprint

log = logging.getLogger("clipmill.train")
_LAST_WORDS_S = 15.0  # a rank that ends does not wait longer for a store
_STOP_POLL_S = 0.25
_STOP_WHILE_PREPARING_S = 2.0  # so that the request has reached every rank
_STOP_IN_FIRST_STEP_S = 10.0  # ranks that are not compiling finish or abandon the step before that


def launch_id(ranks: Ranks) -> str:
    """Return the name of this launch. All ranks call this together."""
    if RUN_ID not in os.environ and torchrun.is_under_torchrun():
        os.environ[RUN_ID] = torchrun.launch_id(ranks.control)
    return os.environ.get(RUN_ID) or secrets.token_hex(8)


class Attempt:
    """Every rank has one. Outside `running` it records nothing and ends no hang, as for a trainer that only reads.

    Args:
        on_progress: called on the first rank after each step.

    Attributes:
        history: only on the first rank.
    """

    def __init__(
        self,
        config: TrainConfig,
        ranks: Ranks,
        stop: StopRequest | None = None,
        on_progress: Callable[[Position], None] | None = None,
    ) -> None:
        self._config, self._ranks, self._on_progress = config, ranks, on_progress
        self.stop = stop or StopRequest()
        self.watch = StallWatch(ranks, config.recovery.hang_after_s, self._end_now)
        self.history: History | None = None
        self._id = ""
        self._reached = Position()
        self._has_trained = False
        self._stop_within_s: float | None = _STOP_WHILE_PREPARING_S  # None while there may be steps to save
        self._level_before_restart: int | None = None

    @contextmanager
    def running(self, launch: str, retries: int) -> Iterator[None]:
        """Record the attempt, and watch it for hangs. A collective operation.

        Raises:
            KeepsFailing: the launch has used up its restarts.
            RankLost: in place of the error that another rank's end caused.
        """
        self._id = on_first_rank(lambda: self._add_record(launch, retries), self._ranks.control)
        with self.watch.watching(), self._killed_if_frozen(), self._stopping_promptly():
            try:
                yield
                dist.barrier(self._ranks.control)  # the first rank takes the store with it
            except Interrupted:
                self._finish("stopped", self.stop.reason or "another rank was asked to stop")
                with suppress(RuntimeError):  # it has saved, whatever becomes of the others now
                    dist.barrier(self._ranks.control)
                raise
            except Exception as error:
                check_current()  # a rank that wakes late has lost the others, and has nothing to report
                if failures.is_from_another_rank(error) and self._ranks.world > 1:
                    self._exit_if_nothing_to_save()
                    raise RankLost(self._note_lost_rank(error)) from error
                self._note_own_error(error)
                raise
            finally:
                self._speak_again()
        self._finish("done")

    def prepare_stage(self) -> None:
        """Note that all steps so far are saved, and that a stage loads its model and its data."""
        self.watch.mark("starting")
        self._stop_within_s = _STOP_WHILE_PREPARING_S

    def begin_stage(self, name: str, step: int, kept_s: float) -> None:
        """Note the checkpoint from which a stage trains, and the time of the steps up to it."""
        self._speak_again()
        self.watch.forget_steps()
        self._stop_within_s = _STOP_IN_FIRST_STEP_S
        names = [stage.name for stage in self._config.stages]
        self._reached = Position(names.index(name) + 1 if name in names else 0, step, name)
        if self.history is not None:
            self.history.kept_s[name] = kept_s
            self.history.records[-1].reached = self._reached
            self.note_checkpoint(step)

    def note_step(self, step: int, kept_s: float) -> None:
        """Note a finished step."""
        self._reached = self._reached._replace(step=step)
        self._has_trained, self._stop_within_s = True, None
        if self.history is not None:
            self.history.kept_s[self._reached.stage_name] = kept_s
            self.history.records[-1].reached = self._reached
            self.history.records[-1].ended = time.time()
            if self._on_progress is not None:
                self._on_progress(self._reached)

    def note_checkpoint(self, step: int) -> None:
        """Note that a checkpoint is complete."""
        if self.history is not None:
            self.history.records[-1].saved = self._reached._replace(step=step)
            self._store()

    def interruptions(self) -> list[dict[str, Any]]:
        """Return those of the present stage, on the first rank."""
        return [] if self.history is None else self.history.interruptions_of(self._reached.stage)

    def note_layout(self, layout: Footprint) -> None:
        """Note the layout of the stage that is about to begin."""
        if self.history is not None:
            self.history.layouts[self._id] = layout

    def failed_layout(self, stage: int) -> Footprint | None:
        """Return the layout that last ran out of memory in a stage's steps. A collective operation."""
        return on_first_rank(lambda: self.history.failed_layout(stage) if self.history else None, self._ranks.control)

    def is_refused_by(self, error: Exception) -> bool:
        """Return whether a person must fix this error, and no stage has begun in this attempt."""
        return not self._reached.stage and failures.is_permanent(error)

    def _withdraw_resume(self) -> bool:
        """Remove the record of this attempt if a new launch resumed the run with it. Returns whether it did."""
        if self.history is None:
            return False
        *earlier, own = self.history.records
        if not earlier or earlier[-1].launch == own.launch:
            return False
        self.history.records.pop()
        self.history.write()
        return True

    def has_compiler_failed(self, stage: str) -> bool:
        """Return whether the compiler has ended an earlier attempt in this stage. A collective operation."""
        history = self.history
        return on_first_rank(lambda: history is not None and history.has_compiler_failed(stage), self._ranks.control)

    def _killed_if_frozen(self) -> AbstractContextManager[None]:
        """Ray and Slurm kill such a rank themselves."""
        if self._ranks.world > 1 and torchrun.is_under_torchrun():
            return torchrun.killed_if_frozen(lambda: self.watch.limit_s)
        return nullcontext()

    @contextmanager
    def _stopping_promptly(self) -> Iterator[None]:
        """The first rank decides, as it records the stop. The others end when they notice that it has left."""
        done = threading.Event()

        def watch() -> None:
            waited_s = 0.0
            while not done.wait(_STOP_POLL_S):
                limit_s = self._stop_within_s
                if self.stop.is_asked() and limit_s is not None:
                    waited_s += _STOP_POLL_S
                    if waited_s >= limit_s:
                        self._exit_if_nothing_to_save()

        if self._ranks.first:
            threading.Thread(target=watch, daemon=True).start()
        try:
            yield
        finally:
            done.set()

    def _exit_if_nothing_to_save(self) -> None:
        """End a process that only trains and was asked to stop, unless it may have steps to save."""
        announce = self.stop.before_exit
        if announce is None or not self.stop.is_asked() or self._stop_within_s is None:
            return
        if self.watch.first_cause:  # torchrun signals the other ranks after a failure, which must count as one
            return
        _briefly(lambda: self._finish("stopped", self.stop.reason))
        _briefly(lambda: announce("stopped while starting, with nothing to save; run again to resume"))
        _briefly(self.watch.leave)
        _exit(failures.EXIT_INTERRUPTED)

    def _store(self) -> None:
        assert self.history is not None
        self.history.records[-1].ended = time.time()
        self.history.write()

    def _add_record(self, launch: str, retries: int) -> str:
        history = History(self._config.output)
        failed = history.close_last()
        if failed is not None and failed.launch == launch:
            self.stop.wait(history.announce_restart(failed, retries))
        elif failed is not None:
            log.info("the attempt before ended %s: %s", failed.reached, failed.cause)
        before = history.records[-1] if history.records else None
        if before is not None and history.failures_without_progress(launch) > retries:
            history.announce_restart(before, retries)  # which raises: a launcher has missed the first refusal
        if before is not None and (before.launch, before.ranks) == (launch, self._ranks.world):
            self._level_before_restart = log.level  # what a start says would be the same again
            log.setLevel(max(logging.WARNING, log.getEffectiveLevel()))
        history.records.append(Record(secrets.token_hex(8), launch, self._ranks.world))
        history.write()
        self.history = history
        return history.records[-1].id

    def _speak_again(self) -> None:
        if self._level_before_restart is not None:
            log.setLevel(self._level_before_restart)
            self._level_before_restart = None

    def _finish(self, outcome: Literal["done", "stopped"], cause: str = "") -> None:
        if self.history is None:
            return
        record = self.history.records[-1]
        record.outcome, record.cause = outcome, cause
        if outcome == "done" and not self._has_trained:  # it found the run finished
            self.history.records.pop()
            self.history.write()
            return
        self._store()
        if outcome == "done" or self._has_trained:
            count = len(self.history.interruptions())
            log.info(
                "%.0f %% of the run's time went into steps that were kept; %s",
                100 * self.history.kept_fraction(), plural(count, "interruption"),
            )  # fmt: skip

    def _note_own_error(self, error: Exception) -> None:
        if self.is_refused_by(error) and self._withdraw_resume():
            _briefly(self.watch.leave)
            return
        is_of_host = self._ranks.world > 1 and not failures.is_permanent(error)
        cause = failures.describe(error)
        if not failures.is_expected(error) and not isinstance(error, failures.CompilerFailed):
            cause = f"while {self.watch.activity}, {cause}"  # a library's message seldom says what it was used for
        stall = Stall(f"{_who()} failed: {cause}", socket.gethostname()) if is_of_host else Stall(cause)
        _briefly(lambda: self._leave(stall, is_memory=isinstance(error, torch.OutOfMemoryError)))

    def _note_lost_rank(self, error: Exception) -> str:
        """Return what this rank can tell. That includes its error, unless another rank is known to have failed first.

        The error may be all there is to know: NCCL reports a broken network in the words for a rank that has gone.
        """
        own = "" if isinstance(error, RankLost) else f"{_who()} has lost contact: {failures.describe(error)}"
        _briefly(lambda: self.watch.leave(own))
        if self.watch.first_cause not in ("", own):
            own = ""
        stall = self.watch.find_lost()
        if stall is None and own and self._ranks.first:
            stall = Stall(own)
        _briefly(lambda: self._leave(stall))
        if stall is None or stall.cause == own:
            return own
        return f"{own}\n{stall.cause}".lstrip()

    def _leave(self, stall: Stall | None, *, is_memory: bool = False) -> None:
        """The cause comes first: the others end as soon as they hear of this, and may take a launcher with them."""
        if stall is not None:
            fault = Fault(self._id, stall.cause, stall.host, self._reached, is_memory=is_memory)
            leave_fault(self._config.output, fault)
        self.watch.leave(stall.cause if stall else "")

    def _end_now(self, stall: Stall | None) -> None:
        """End the process from the watch's thread. The training thread waits for something that will not come."""
        self._exit_if_nothing_to_save()
        if stall is not None:
            log.error("%s; ending this attempt", stall.cause)
        _briefly(lambda: self._leave(stall))
        _exit(failures.EXIT_PASSING)


def exit_rank(error: Exception) -> NoReturn:
    """Say why a launcher's rank ends, and end it with the code for that.

    Nothing is torn down: destroying a process group can wait for collective operations that will never finish.
    """
    if isinstance(error, Interrupted):
        _exit(failures.EXIT_INTERRUPTED, str(error))
    if failures.is_permanent(error):
        torchrun.prevent_restart()
        _exit(failures.EXIT_PERMANENT, f"Error: {failures.describe(error)}")
    if isinstance(error, RankLost):
        _exit(failures.EXIT_PASSING, str(error))
    details = "" if failures.is_expected(error) else "".join(traceback.format_exception(error))
    _exit(failures.EXIT_PASSING, f"{details}{_who()} failed: {failures.describe(error)}")


def _exit(code: int, last_words: str = "") -> NoReturn:
    with suppress(OSError, ValueError):  # the terminal may be gone
        if last_words:
            print(last_words, file=sys.stderr)
        sys.stdout.flush()
        sys.stderr.flush()
    os._exit(code)


def _who() -> str:
    return f"rank {os.environ.get('RANK', '0')} ({socket.gethostname()}, pid {os.getpid()})"


def _briefly(work: Callable[[], None]) -> None:
    """Do what a store that is gone would block for minutes."""
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    thread.join(_LAST_WORDS_S)
