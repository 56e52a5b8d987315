"""What the first rank writes while a stage trains: its metrics, each step's clips, and how far it has come."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from curation.dataset.storage import Storage
from curation.runs.curves import Curves
from curation.runs.files import METRICS, batches_file
from model.training._output import Folder, log_folder, upload_logs
from model.training.launch.attempt import Attempt
from model.training.launch.lockstep import StepResult
from model.training.output_lock import check_current
from model.training.reports.batches import BatchLog
from model.training.reports.metrics import Metrics
from model.training.reports.weights_and_biases import WandbLog, wandb_log
from model.training.run_file.config import StageConfig, TrainConfig

CACHE_EVERY = 10_000
"""Steps from which a checkpoint renews the cache of the curves. The run's page parses that many lines in 40 ms."""


@dataclass
class StageLog:
    """Its methods raise Replaced, and write nothing, once a later attempt has taken over."""

    attempt: Attempt
    metrics: Metrics
    batches: BatchLog
    wandb: WandbLog | None
    local: Path
    folder: Folder
    is_behind: bool = False  # the store was down at the last `flush`
    _step: int = 0
    _cached_step: int = 0

    def step(self, step: int, values: dict[str, float], result: StepResult) -> None:
        """Write a step's lines, with what the run has lost so far."""
        self.clips(step, result)
        self.values(step, values)

    def clips(self, step: int, result: StepResult) -> None:
        """Write only the line of a step's clips."""
        check_current()
        self.batches.append(step, result.clips, result.losses, result.sigmas)

    def values(self, step: int, values: dict[str, float]) -> None:
        """Write only the line of a step's metrics."""
        check_current()
        if self.attempt.history is not None:
            values = values | {"kept_time_fraction": self.attempt.history.kept_fraction()}
        self.metrics.step(step, values, self.attempt.interruptions())
        if self.wandb is not None:
            self.wandb.step(step, values)
        self._step = step

    def flush(self) -> None:
        """Call this before a checkpoint, so that a resumed log has no gap."""
        check_current()
        if self._step - self._cached_step >= CACHE_EVERY:
            self._cache_curves()
        is_uploaded = upload_logs(self.local, self.folder)
        self.is_behind = not is_uploaded and not isinstance(self.folder, Path)
        if is_uploaded:
            self.batches.remove_complete()

    def _cache_curves(self) -> None:
        with suppress(OSError):  # without it, the page only opens more slowly
            curves = Curves(Storage(self.local))
            curves.refresh()
            curves.write_cache()
            self._cached_step = self._step


@contextmanager
def stage_log(
    config: TrainConfig, stage: StageConfig, folder: Folder, attempt: Attempt, first: int
) -> Iterator[StageLog]:
    """Open the log of a stage that trains from step `first`."""
    check_current()
    run_id = attempt.history.records[0].id if attempt.history else ""  # which all later attempts know
    with (
        wandb_log(config, stage, folder, run_id) as wandb,
        log_folder(folder, METRICS, batches_file(first + 1)) as local,
        closing(Metrics(local, every=config.saving.log_every, first=first, steps=stage.steps)) as metrics,
        closing(BatchLog(local)) as batches,
    ):
        yield StageLog(attempt, metrics, batches, wandb, local, folder)
