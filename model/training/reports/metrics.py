"""Numbers of a run: a line on the console now and then, one JSON line per step, and TensorBoard."""

import json
import logging
import math
import os
import resource
import shlex
import shutil
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from io import FileIO
from pathlib import Path
from statistics import NormalDist
from typing import Any, NamedTuple

import torch

from curation.gpu_peaks import peak_of
from curation.plural import plural
from curation.runs.files import METRICS
from model.data.dataset import ClipDataset
from model.data.transfer import Preparation
from model.training.run_file.config import StageConfig
from model.training.step.layout import Layout

log = logging.getLogger("clipmill.train")
_PROGRESS_EVERY_S = 10.0


def peak_tflops(device: torch.device, configured: float | None) -> float | None:
    """Peak of the device: as configured, or known by name; None where it is not known (then there is no MFU)."""
    if configured is not None:
        return configured
    if device.type != "cuda":
        return None
    return peak_of(torch.cuda.get_device_name(device))


class SigmaBuckets:
    """The loss apart for small and large noise: quarters of the stage's distribution of sigma."""

    def __init__(self, p_mean: float, p_std: float, count: int = 4) -> None:
        normal = NormalDist(p_mean, p_std) if p_std else None
        self.edges = [] if normal is None else [math.exp(normal.inv_cdf(i / count)) for i in range(1, count)]
        self._sums: dict[int, tuple[float, int]] = {}

    def add(self, sigmas: list[float], losses: list[float]) -> None:
        """Losses of samples with their sigmas."""
        for sigma, loss in zip(sigmas, losses, strict=True):
            bucket = sum(sigma >= edge for edge in self.edges)
            total, n = self._sums.get(bucket, (0.0, 0))
            self._sums[bucket] = (total + loss, n + 1)

    def means(self) -> dict[str, float]:
        """Mean loss per bucket since the last call, named by its range of sigma."""
        edges = [0.0, *self.edges, math.inf]
        found = {
            f"loss/sigma_{edges[b]:.2g}_{edges[b + 1]:.2g}": total / n for b, (total, n) in sorted(self._sums.items())
        }
        self._sums.clear()
        return found


class Metrics:
    """Where the numbers go. Only the first rank has one."""

    def __init__(self, folder: Path, *, every: int, steps: int, first: int = 0) -> None:
        """`first`: updates that were done before; what an earlier attempt wrote beyond them is taken back."""
        folder.mkdir(parents=True, exist_ok=True)
        self.path = folder / METRICS
        self._file = MetricsFile(self.path, first)
        self.last_step_before = self._file.last_step
        self._every, self._steps = every, steps
        self._timed_from: tuple[int, float] | None = None  # the first step of this attempt, and its end
        self._board: Any = None
        try:
            from torch.utils.tensorboard import SummaryWriter

            self._board = SummaryWriter(str(folder / "tensorboard"), purge_step=first + 1 if first else None)
        except ImportError:
            log.warning("TensorBoard is not installed (pip install tensorboard): %s has every number", self.path)
        except OSError as error:
            self._drop_board(error)

    def step(self, step: int, values: dict[str, float], interruptions: Sequence[Mapping[str, Any]] = ()) -> None:
        """After update number `step` (counted from 1).

        Args:
            interruptions: all of the stage so far. The line gets those that no line before it has.
        """
        clean = {k: v for k, v in values.items() if v is not None and math.isfinite(v)}
        line: dict[str, Any] = {"step": step, "time": round(time.time(), 3)}
        line |= {k: _rounded(v) for k, v in clean.items()}
        if new := interruptions[self._file.interruptions :]:
            line[INTERRUPTIONS] = list(new)
        self._file.append(line)
        with self._writing_board() as board:
            if board:
                for name, value in clean.items():
                    board.add_scalar(name, value, step)
                board.flush()  # or its thread could write them after this rank was frozen and replaced
        self._timed_from = self._timed_from or (step, time.monotonic())
        if step % self._every == 0 or step in (1, self._steps):
            log.info("step %d/%d  %s%s", step, self._steps, _for_people(values), self._time_left(step))
        if "held_out/loss" in clean:
            log.info("step %d/%d  %s", step, self._steps, _held_out_for_people(clean))

    def _time_left(self, step: int) -> str:
        """From the steps after this attempt's first, which also pays for loading and compiling."""
        if self._timed_from is None or step in (self._timed_from[0], self._steps):
            return ""
        first, since = self._timed_from
        step_s = (time.monotonic() - since) / (step - first)
        return f"  about {timedelta(seconds=round(step_s * (self._steps - step)))} left"

    def close(self) -> None:
        """Flush everything."""
        self._file.close()
        with self._writing_board() as board:
            if board:
                board.close()

    @contextmanager
    def _writing_board(self) -> Iterator[Any]:
        try:
            yield self._board
        except OSError as error:
            self._drop_board(error)

    def _drop_board(self, error: OSError) -> None:
        """Its writing thread has ended for good."""
        log.warning("TensorBoard's file cannot be written (%s); the run continues without it", error.strerror or error)
        self._board = None


def with_progress[Item](items: Iterable[Item], total: int, what: str) -> Iterator[Item]:
    """The items, with a line in the log now and then."""
    began = said = time.monotonic()
    for done, item in enumerate(items, start=1):
        yield item
        if (now := time.monotonic()) - said >= _PROGRESS_EVERY_S:
            left = timedelta(seconds=round((now - began) / done * (total - done)))
            log.info("%d of %d %s, about %s left", done, total, what, left)
            said = now


def peak_memory(device: torch.device) -> int:
    """Bytes: the most that was allocated on the GPU, or resident in this process."""
    if device.type == "cuda":
        return torch.cuda.max_memory_allocated(device)
    unit = 1 if sys.platform == "darwin" else 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit


def _rounded(value: float) -> float:
    return float(f"{value:.6g}")


def _for_people(values: dict[str, float]) -> str:
    parts = [
        f"loss {values['loss']:.4f}",
        f"grad {values['grad_norm']:.3f}",
        f"{values['samples_per_s']:.2f} samples/s",
    ]
    if "mfu" in values:
        parts.append(f"MFU {values['mfu']:.0%}")
    if "memory_gib" in values:
        parts.append(f"{values['memory_gib']:.1f} GiB")
    if values.get("data_wait_share", 0) > 0.05:
        parts.append(f"waiting for data {values['data_wait_share']:.0%}")
    return "  ".join(parts)


def _held_out_for_people(values: dict[str, float]) -> str:
    parts = []
    for group, title in (("held_out", "held-out loss"), ("held_out_ema", "of the averaged weights")):
        bands = " ".join(f"{value:.3f}" for name, value in values.items() if name.startswith(f"{group}/sigma_"))
        if f"{group}/loss" in values:
            parts.append(f"{title} {values[f'{group}/loss']:.4f} (low to high sigma: {bands})")
    return ", ".join(parts)


# ----------------------------------------------------------------------------------------------------------------------
# `metrics.jsonl`: one line a step, none twice and none cut off, whatever becomes of the run or the disk.

INTERRUPTIONS = "interruptions"


class MetricsFile:
    """Lines that cannot be written wait in memory until they can.

    Args:
        first: the steps that were done before. Lines beyond them are dropped, as these steps are taken again.

    Attributes:
        interruptions: how many the lines tell of.
        last_step: of the lines that were there.
    """

    def __init__(self, path: Path, first: int) -> None:
        self._path = path
        self.interruptions = self.last_step = 0
        self._size = 0  # of the whole lines in the file
        self._waiting = bytearray()
        self._file: FileIO | None = None
        self._has_warned = False
        with suppress(FileNotFoundError):
            self._find_end(first)
            self._leave_old_file()
        self._write()

    def append(self, line: dict[str, Any]) -> None:
        self.interruptions += len(line.get(INTERRUPTIONS, ()))
        self._waiting += json.dumps(line).encode() + b"\n"
        self._write()

    def close(self) -> None:
        if self._waiting:
            self._write()
        if self._file is not None:
            with suppress(OSError):
                self._file.close()

    def _find_end(self, first: int) -> None:
        offset = 0
        with self._path.open("rb") as file:
            for text in file:
                offset += len(text)
                with suppress(ValueError):  # cut off when the run was killed
                    line = json.loads(text)
                    if line["step"] <= first and text.endswith(b"\n"):
                        self._size, self.last_step = offset, line["step"]
                        self.interruptions += len(line.get(INTERRUPTIONS, ()))

    def _leave_old_file(self) -> None:
        """Continue in a copy: a rank that was given up may wake with the old file still open."""
        copy = self._path.with_suffix(".jsonl.tmp")
        try:
            shutil.copyfile(self._path, copy)
            copy.replace(self._path)
        except OSError:  # no room for it
            copy.unlink(missing_ok=True)

    def _write(self) -> None:
        try:
            if self._file is None:
                self._file = FileIO(self._path, "a")
                self._cut_to_whole_lines()
            written = 0
            while written < len(self._waiting):
                written += self._file.write(self._waiting[written:])
        except OSError as error:
            with suppress(OSError):
                self._cut_to_whole_lines()
            if not self._has_warned:
                log.warning("%s cannot be written (%s); the run continues", self._path, error.strerror or error)
            self._has_warned = True
            return
        self._size += len(self._waiting)
        self._waiting.clear()
        self._has_warned = False

    def _cut_to_whole_lines(self) -> None:
        if self._file is not None and os.fstat(self._file.fileno()).st_size > self._size:
            self._file.truncate(self._size)


# ----------------------------------------------------------------------------------------------------------------------
# Whether the decoding processes keep up with the GPUs, and what to change if they do not.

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
