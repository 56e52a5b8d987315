"""Which clips each step trained on, and their losses: `STAGE/batches/FIRST_STEP.jsonl`, one line a step.

The order of the samples could be computed again, but not after a bad sample was replaced or the data has changed.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import numpy as np

from curation.runs.files import BATCHES, batches_file
from curation.url_secrets import without_secrets
from model.training.launch.batch_clips import BatchClip
from model.training.reports._metrics_file import MetricsFile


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
