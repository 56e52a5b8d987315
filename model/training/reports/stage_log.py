"""What the first rank writes while a stage trains: its metrics, and how far the attempt has come."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from model.training._output import Folder, log_folder, upload_logs
from model.training.launch.attempt import Attempt
from model.training.output_lock import check_current
from model.training.reports.metrics import Metrics


@dataclass
class StageLog:
    """Its methods raise Replaced, and write nothing, once a later attempt has taken over."""

    attempt: Attempt
    metrics: Metrics
    local: Path
    folder: Folder

    def step(self, step: int, values: dict[str, float]) -> None:
        """Write a step's line, with what the run has lost so far."""
        check_current()
        if self.attempt.history is not None:
            values = values | {"kept_time_fraction": self.attempt.history.kept_fraction()}
        self.metrics.step(step, values, self.attempt.interruptions())

    def flush(self) -> None:
        """Call this before a checkpoint, so that a resumed log has no gap."""
        check_current()
        upload_logs(self.local, self.folder)


@contextmanager
def stage_log(folder: Folder, attempt: Attempt, *, every: int, first: int, steps: int) -> Iterator[StageLog]:
    """Open the log of a stage that trains from step `first`."""
    check_current()
    with (
        log_folder(folder, "metrics.jsonl") as local,
        closing(Metrics(local, every=every, first=first, steps=steps)) as metrics,
    ):
        yield StageLog(attempt, metrics, local, folder)
