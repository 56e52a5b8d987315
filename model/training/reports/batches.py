"""Which clips each step trained on, and their losses: `STAGE/batches/FIRST_STEP.jsonl`, one line a step.

The order of the samples could be computed again, but not after a bad sample was replaced or the data has changed.
"""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
import torch.distributed as dist

from curation.runs.files import BATCHES, batches_file
from curation.url_secrets import without_secrets
from model.data.sample import TrainingSample
from model.training._first_rank import gather_rows
from model.training.reports._metrics_file import MetricsFile


class BatchClip(NamedTuple):
    """The clip of one sample. `start_s` is the time of the sample's first frame in it."""

    ordinal: int
    key: str
    shard: str
    start_s: float


def packed_clips(samples: Sequence[TrainingSample]) -> bytes:
    """Return the clips of a rank's samples as JSON."""
    clips = [BatchClip(int(sample.ordinal), sample.key, sample.shard, float(sample.first_s)) for sample in samples]
    return json.dumps(clips).encode()


def gather_clips(packed: bytes, longest: int, group: dist.ProcessGroup) -> list[BatchClip]:
    """Return the global batch's clips in order, on the first rank. All ranks of the gloo group call this together.

    Args:
        longest: the most bytes that any of them has packed.
    """
    rows = gather_rows(torch.frombuffer(bytearray(packed.ljust(longest)), dtype=torch.uint8), group)
    if group.rank() != 0:
        return []
    return sorted(BatchClip(*clip) for row in rows.numpy() for clip in json.loads(row.tobytes()))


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
