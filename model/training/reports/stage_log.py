"""What the first rank writes while a stage trains: its metrics, each step's clips, and how far it has come."""

import logging
import math
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch

from curation.runs.curves import Curves
from curation.runs.files import BATCHES, METRICS, NOTICES, batches_file
from curation.storage.storage import Storage
from curation.url_secrets import without_secrets
from model.training._output import Folder, log_folder, upload_logs
from model.training.launch.attempt import Attempt
from model.training.launch.lockstep import BatchClip, StepResult
from model.training.output_lock import check_current
from model.training.reports.metrics import Metrics, MetricsFile
from model.training.reports.weights_and_biases import WandbLog, wandb_log
from model.training.run_file.config import StageConfig, TrainConfig

# ----------------------------------------------------------------------------------------------------------------------
# Which clips each step trained on, and their losses: `STAGE/batches/FIRST_STEP.jsonl`, one line a step.
#
# The order of the samples could be computed again, but not after a bad sample was replaced or the data has changed.


class BatchLog:
    """Writes these files below a local folder. A step that is taken again replaces its line and those after it."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._name = folder, ""
        self._file: MetricsFile | None = None

    def append(self, step: int, clips: Sequence[BatchClip], losses: np.ndarray, sigmas: np.ndarray) -> None:
        if self._file is None or self._name != batches_file(step):
            self.close()
            self._name = batches_file(step)
            with suppress(OSError):  # on a full disk, the file says so and the run continues
                (self._folder / BATCHES).mkdir(exist_ok=True)
            self._file = MetricsFile(self._folder / self._name, step - 1)
        shards = {shard: number for number, shard in enumerate(dict.fromkeys(clip.shard for clip in clips))}
        line = {
            "step": step,
            "key": [clip.key for clip in clips],
            "loss": _rounded(losses),
            "sigma": _rounded(sigmas),
            "start_s": [round(clip.start_s, 3) for clip in clips],
            "shard": [shards[clip.shard] for clip in clips],
            "shards": [without_secrets(shard) for shard in shards],
        }
        self._file.append(line)

    def remove_complete(self) -> None:
        """Delete the files that get no more lines, once they are uploaded."""
        for path in self._folder.glob(f"{BATCHES}/*.jsonl"):
            if self._file is not None and path != self._folder / self._name:
                path.unlink()

    def close(self) -> None:
        if self._file is not None:
            self._file.close()


def _rounded(values: np.ndarray) -> list[float | None]:
    """JSON has no number for what is not finite."""
    return [float(f"{value:.4g}") if math.isfinite(value) else None for value in values.tolist()]


# ----------------------------------------------------------------------------------------------------------------------

_MOST_NOTICES = 100


class _Notices(logging.Handler):
    """Keeps what the log warns of, for the run's page."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self._unwritten: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self._unwritten.append(" ".join(without_secrets(record.getMessage()).split()))

    @contextmanager
    def collecting(self) -> Iterator[None]:
        self._unwritten = []
        # Python prints warnings by itself only while no handler is there.
        handlers = [self] if log.hasHandlers() or logging.lastResort is None else [self, logging.lastResort]
        for handler in handlers:
            log.addHandler(handler)
        try:
            yield
        finally:
            for handler in handlers:
                log.removeHandler(handler)

    def write(self, file: Path) -> None:
        """Add the new ones to the file. On a full disk they wait for the next call."""
        if new := len(self._unwritten):
            with suppress(OSError):
                earlier = file.read_text("utf-8", "replace").splitlines() if file.exists() else []
                lines = list(dict.fromkeys([*earlier, *self._unwritten[:new]]))[-_MOST_NOTICES:]
                file.write_text("".join(f"{line}\n" for line in lines), "utf-8", "replace")
                del self._unwritten[:new]


notices = _Notices()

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
        notices.write(self.local / NOTICES)

    def flush(self) -> None:
        """Call this before a checkpoint, so that a resumed log has no gap."""
        check_current()
        notices.write(self.local / NOTICES)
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
        log_folder(folder, METRICS, NOTICES, batches_file(first + 1)) as local,
        closing(Metrics(local, every=config.saving.log_every, first=first, steps=stage.steps)) as metrics,
        closing(BatchLog(local)) as batches,
    ):
        yield StageLog(attempt, metrics, batches, wandb, local, folder)
        check_current()
        notices.write(local / NOTICES)


# ----------------------------------------------------------------------------------------------------------------------
# A trace of one step by torch's profiler, which https://ui.perfetto.dev shows.

log = logging.getLogger("clipmill.train")


@contextmanager
def traced(folder: Folder, step: int) -> Iterator[None]:
    """Record the block, on the CPU and the GPU, into the stage's `traces/`."""
    with torch.profiler.profile() as profile:
        yield
    name = f"step-{step:08d}.json.gz"
    try:
        with log_folder(folder / "traces") as local:
            profile.export_chrome_trace(str(local / name))
    except OSError as error:  # no reason to stop training
        log.warning("the trace of step %d could not be written: %s", step, error)
    else:
        log.info("the trace of step %d is in %s", step, folder / "traces" / name)
