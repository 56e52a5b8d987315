"""When a stage saves, what it notes beside the tensors, and what a checkpoint that fails means for it."""

import logging
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, NamedTuple, NoReturn

import torch.distributed as dist
from torch import Tensor

from model.training.checkpoints.checkpoint import Checkpointer
from model.training.checkpoints.manifest import TIMED, CheckpointProblem
from model.training.launch.attempt import Attempt
from model.training.launch.failures import ValidationFailed, is_permanent
from model.training.launch.lockstep import ClipsRemoved
from model.training.reports.stage_log import StageLog
from model.training.run_file.config import SavingConfig, StageConfig

log = logging.getLogger("clipmill.train")
_SHORTEST_INTERVAL_S = 60.0
_SAVES_PER_INTERVAL = 20  # so a checkpoint is being written for 5 % of the time
_MOST_FAILURES = 3


class TrainedState(NamedTuple):
    """What the trainer gives a checkpoint."""

    tensors: dict[str, Tensor]
    settings: dict[str, Any]
    ema_updates: int
    notes: dict[str, Any]


@dataclass
class SavePoint:
    """The last finished step, as a checkpoint records it.

    Attributes:
        kept_s: the time of the steps so far, without those that were lost.
        held_out: the step's held-out loss, if it was measured.
        unlogged: the step's metrics, if their line in the log had to wait for the validation.
    """

    step: int = 0
    kept_s: float = 0.0
    held_out: dict[str, Any] | None = None
    unlogged: dict[str, float] = field(default_factory=dict)


class Observers(NamedTuple):
    """Who learns of a stage's checkpoints.

    Attributes:
        log: only on the first rank.
        on_saving: called on all ranks at each step that is saved, unless only the elapsed time asks for that.
    """

    attempt: Attempt
    log: StageLog | None
    on_saving: Callable[[], None]


class SaveSchedule:
    """All ranks call its methods together, but for `is_due`. It saves only inside `observed_by`."""

    _observers: Observers

    def __init__(
        self, checkpoints: Checkpointer, saving: SavingConfig, stage: StageConfig, state: Callable[[], TrainedState]
    ) -> None:
        self._checkpoints, self._saving, self._stage, self._state = checkpoints, saving, stage, state
        self.point = SavePoint()
        self._since: float | None = None
        self._failures = 0  # in a row

    @property
    def interval_s(self) -> float:
        if self._saving.every_minutes is not None:
            return 60 * self._saving.every_minutes or float("inf")
        return max(_SHORTEST_INTERVAL_S, _SAVES_PER_INTERVAL * (self._checkpoints.save_s or 0.0))

    def is_due(self) -> bool:
        """Return whether the interval has passed on this rank's clock, which starts with the first call."""
        if self._since is None:
            self._since = time.monotonic()
        return time.monotonic() - self._since >= self.interval_s

    def restore(self, step: int, notes: dict[str, Any]) -> None:
        """Take over what a checkpoint has noted."""
        self.point = SavePoint(step, notes.get("kept_s", 0.0), unlogged=notes.get("metrics", {}))

    def note_step(self, seconds: float) -> None:
        """Move on by one finished step."""
        self.point = SavePoint(self.point.step + 1, self.point.kept_s + seconds)

    @contextmanager
    def observed_by(self, observers: Observers) -> Iterator[None]:
        """At the end, let a write finish, unless a rank has failed that it may be waiting for."""
        self._observers, may_wait = observers, True
        try:
            yield
        except Exception as error:
            may_wait = dist.get_world_size() == 1 or is_permanent(error)
            raise
        finally:
            if may_wait:
                self._checkpoints.settle()

    def after_step(self, *, is_due: bool, is_wanted: bool) -> None:
        """Report a save that has ended, and start the next if it is time. Training continues after a failed one.

        Raises:
            CheckpointProblem: several in a row have failed.
        """
        if self.point.step == self._stage.steps:  # which `save_now` saves
            return
        is_regular = is_wanted or self.point.step % self._saving.every == 0
        self._tolerating(self._checkpoints.wait if is_regular else self._checkpoints.poll)
        if is_regular or (is_due and not self._checkpoints.is_writing):
            self._since = time.monotonic()
            self._tolerating(lambda: self._write(is_timed=not is_regular))
        if is_regular:
            if self._stage.lora is not None:  # a step that is offered must not be taken again after a fault
                self._tolerating(self._checkpoints.wait)
            self._observers.on_saving()

    def before_validation(self, metrics: dict[str, float], *, is_due: bool, is_wanted: bool) -> None:
        """Sampling takes minutes and other memory than a step, so it may end the process. It must cost no step then."""
        self.point.unlogged = {name: value for name, value in metrics.items() if math.isfinite(value)}
        is_lora = self._stage.lora is not None  # the videos must show a LoRA that is offered
        self.after_step(is_due=is_due, is_wanted=is_wanted or is_lora)
        self._tolerating(self._checkpoints.wait)
        if self.point.step == self._stage.steps:
            self.save_now()

    def save_now(self) -> None:
        """Write a checkpoint that must succeed. Raises CheckpointProblem."""
        if not self.point.step:
            return
        self._observers.attempt.watch.mark("saving")
        try:
            self._noting(self._checkpoints.wait)
        except CheckpointProblem as error:
            log.error("%s; trying once more", error)
        self._noting(lambda: self._write(is_timed=False))
        self._noting(self._checkpoints.wait)
        self._observers.on_saving()

    def save_and_raise(self, error: Exception) -> NoReturn:
        """The error is what the user needs to know, also if it spoils the checkpoint."""
        try:
            self.save_now()
        except CheckpointProblem as problem:
            if isinstance(error, ClipsRemoved | ValidationFailed):  # the stage would resume from an earlier step
                raise
            log.error("%s", problem)
        raise error

    def _write(self, *, is_timed: bool) -> None:
        if self._observers.log is not None:
            self._observers.log.flush()
        point, state = self.point, self._state()
        notes = {TIMED: is_timed, "kept_s": point.kept_s} | state.notes
        if point.unlogged:
            notes["metrics"] = point.unlogged
        self._checkpoints.save(point.step, state.tensors, state.settings, state.ema_updates, point.held_out, notes)

    def _tolerating(self, work: Callable[[], object]) -> None:
        try:
            self._noting(work)
        except CheckpointProblem as error:
            self._failures += 1
            if self._failures >= _MOST_FAILURES:
                raise type(error)(f"{self._failures} checkpoints in a row have failed: {error}") from error.__cause__
            log.error("%s; training continues until the next checkpoint", error)

    def _noting(self, work: Callable[[], object]) -> None:
        before = self._checkpoints.saved_step
        work()
        step = self._checkpoints.saved_step
        if step is None or step == before:
            return
        self._failures = 0
        stage_log = self._observers.log
        if stage_log is not None and stage_log.is_behind:  # the checkpoint has waited for the store, and the log not
            stage_log.flush()
        self._observers.attempt.note_checkpoint(step)
