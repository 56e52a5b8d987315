"""Whether the decoding processes keep up with the GPUs, and what to change if they do not."""

from __future__ import annotations

import logging
import math
import shlex
import time
from typing import NamedTuple

from curation.plural import plural
from model.data.dataset import ClipDataset
from model.data.transfer import Preparation
from model.training.run_file.config import StageConfig
from model.training.step.layout import Layout

log = logging.getLogger("clipmill.train")
_TIMED_SAMPLES = 16
_WAITING = 0.15  # of the time, from which a run says that it waits
_WINDOW_STEPS, _WINDOW_S = 5, 5.0  # the least over which that is judged


class SampleCost(NamedTuple):
    """What one sample costs a decoding process. `wall_s` includes waiting for the store."""

    cpu_s: float
    wall_s: float


def sample_cost(dataset: ClipDataset, encoder: Preparation) -> SampleCost:
    """Read, decode and prepare a stage's first samples in this thread. Raises DataError."""
    batch = dataset.plan.global_batch
    encoder.arrays(dataset[0, 0])  # which also opens the shard and its index
    cpu_s, wall_s = time.thread_time(), time.perf_counter()
    for ordinal in range(1, 1 + _TIMED_SAMPLES):
        encoder.arrays(dataset[divmod(ordinal, batch)])
    return SampleCost((time.thread_time() - cpu_s) / _TIMED_SAMPLES, (time.perf_counter() - wall_s) / _TIMED_SAMPLES)


def cores_line(layout: Layout, cost: SampleCost) -> str:
    """Say how many cores a GPU needs for these shards, and what to do if it has fewer."""
    rate = layout.most_samples_per_s
    needed = math.ceil(rate * cost.cpu_s)
    has = max(1, min(layout.workers, layout.planner.hardware.cores - 1))
    line = (
        f"a GPU takes up to {rate:.3g} samples a second and a core here decodes {1 / cost.cpu_s:.3g}, "
        f"so it needs {plural(needed, 'core')} for decoding, and has {has}"
    )
    if needed <= has:
        return line
    if needed < layout.planner.hardware.cores:
        return f"{line}. Raise `data.workers` to {needed}: a rank has {plural(layout.planner.hardware.cores, 'core')}"
    return f"{line}. {ways_to_feed(layout.planner.workload.stage)}"


def ways_to_feed(stage: StageConfig) -> str:
    """Return the advice for a stage that waits for its samples, the cheapest change first."""
    size = f"{stage.width}x{stage.height}"
    export = shlex.join(["clipmill", "export", "DATASET", "--decision", "NAME", "--size", size])
    ways = [
        "give each rank more cores and `data.workers`",
        f"export smaller clips of a decision that no larger stage reads (`{export}`)",
        "or train on latents (`clipmill train precompute`)",
    ]
    if stage.frames == 1 and stage.image_frames == "any":
        ways.insert(0, "set `image_frames: near_keyframes` before the stage begins")
    return "To feed it, " + ", ".join(ways)


class DataWait:
    """Warns once of a stage that keeps waiting for data."""

    def __init__(self, stage: StageConfig) -> None:
        self._stage, self._has_warned = stage, False
        self._steps, self._seconds, self._waited_s = -1, 0.0, 0.0

    def add_step(self, seconds: float, waited_s: float) -> None:
        """Note a step. The first does not count, as it waits for the decoding processes to start."""
        self._steps += 1
        if self._has_warned or not self._steps:
            return
        self._seconds += seconds
        self._waited_s += waited_s
        if self._steps < _WINDOW_STEPS or self._seconds < _WINDOW_S:
            return
        fraction = self._waited_s / self._seconds
        self._steps, self._seconds, self._waited_s = 0, 0.0, 0.0
        if fraction > _WAITING:
            self._has_warned = True
            name, ways = self._stage.name, ways_to_feed(self._stage)
            log.warning("%s waits for data %.0f %% of the time. %s", name, 100 * fraction, ways)
