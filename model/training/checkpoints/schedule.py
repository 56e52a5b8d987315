"""When a stage saves, and what a checkpoint that fails means for it."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from model.training.checkpoints.checkpoint import Checkpointer
from model.training.checkpoints.manifest import CheckpointProblem
from model.training.run_file.config import SavingConfig

log = logging.getLogger("clipmill.train")
_SHORTEST_INTERVAL_S = 60.0
_SAVES_PER_INTERVAL = 20  # so a checkpoint is being written for 5 % of the time
_MOST_FAILURES = 3


class SaveSchedule:
    """All ranks call its methods together, but for `is_due`.

    Args:
        write: starts a checkpoint of the present step. Its argument says that only the elapsed time asks for it.
        on_saved: gets the step of each checkpoint that is complete.
    """

    def __init__(
        self,
        checkpoints: Checkpointer,
        saving: SavingConfig,
        write: Callable[[bool], None],
        on_saved: Callable[[int], None],
    ) -> None:
        self._checkpoints, self._saving, self._write, self._on_saved = checkpoints, saving, write, on_saved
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

    def after_step(self, *, is_regular: bool, is_due: bool) -> None:
        """Report a save that has ended, and start the next if it is time. Training continues after a failed one.

        Raises:
            CheckpointProblem: several in a row have failed.
        """
        self._tolerating(self._checkpoints.wait if is_regular else self._checkpoints.poll)
        if is_regular or (is_due and not self._checkpoints.is_writing):
            self._since = time.monotonic()
            self._tolerating(lambda: self._write(not is_regular))

    def finish(self) -> None:
        """Wait for a save that is under way. Raises as `after_step`."""
        self._tolerating(self._checkpoints.wait)

    def save_now(self) -> None:
        """Write a checkpoint that must succeed. Raises CheckpointProblem."""
        try:
            self._noting(self._checkpoints.wait)
        except CheckpointProblem as error:
            log.error("%s; trying once more", error)
        self._noting(lambda: self._write(False))
        self._noting(self._checkpoints.wait)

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
        if step is not None and step != before:
            self._failures = 0
            self._on_saved(step)
