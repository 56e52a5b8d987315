"""The curves of a stage, thinned out to what a chart can show. No spike is lost in that."""

import threading
from collections import OrderedDict
from typing import Any

import numpy as np

from curation.runs.curves import DRAWN, Curves
from pipelines.dashboard.run.folder import RunFolder, Stage
from pipelines.dashboard.run.status import LATEST_STEPS

Columns = dict[str, np.ndarray]
_POINTS = 500  # of a curve
_SMOOTHED_STEPS, _LEAST_MEANS = 20, 40  # a mean has at least so many steps, if that leaves so many means
_OPEN_STAGES = 6  # a million steps take 50 MB


class Charts:
    """Keeps the stages that were drawn last, so that a live page reads only new lines."""

    def __init__(self) -> None:
        self._open: OrderedDict[str, tuple[Curves, threading.Lock]] = OrderedDict()
        self._lock = threading.Lock()

    def columns(self, run: RunFolder, stage: Stage) -> Columns:
        """Return the stage's metrics as they are now. Raises OSError."""
        storage = run.storage.below(stage.folder)
        with self._lock:
            curves, lock = self._open.pop(storage.url(), (Curves(storage), threading.Lock()))
            self._open[storage.url()] = curves, lock
            while len(self._open) > _OPEN_STAGES:
                self._open.popitem(last=False)
        with lock:
            curves.refresh()
            return curves.columns


def series(columns: Columns, first: int, last: int | None) -> dict[str, Any]:
    """Return the points of each metric in a range of steps.

    `peaks` are the highest values at their own steps, and `means` the averages of neighbouring steps.
    """
    steps = columns["step"]
    shown = slice(np.searchsorted(steps, first), None if last is None else np.searchsorted(steps, last, "right"))
    found = {}
    for name in DRAWN:
        values = columns[name][shown]
        known = np.isfinite(values)
        if known.all() and len(values):
            found[name] = _thinned(steps[shown], values)
        elif known.any():
            found[name] = _thinned(steps[shown][known], values[known])
    return found


def latest(columns: Columns) -> dict[str, float]:
    """Return the mean loss of the last steps, and the last held-out loss, as far as there are any."""
    found = {}
    for key, name, averaged in (("loss", "loss", LATEST_STEPS), ("heldOut", "held_out/loss", 1)):
        values = columns[name][np.isfinite(columns[name])][-averaged:]
        if len(values):
            found[key] = float(values.mean())
    return found


def latest_losses(run: RunFolder, stage: Stage) -> dict[str, float]:
    """Return `latest` of a stage that no page follows. Raises OSError."""
    return latest(Charts().columns(run, stage))


def _thinned(steps: np.ndarray, values: np.ndarray) -> dict[str, Any]:
    width = -(-len(values) // _POINTS)
    padded = np.pad(values, (0, -len(values) % width), constant_values=-np.inf)
    peaks = padded.reshape(-1, width).argmax(axis=1) + np.arange(0, len(values), width)
    averaged = max(width, min(_SMOOTHED_STEPS, len(values) // _LEAST_MEANS))
    starts = np.arange(0, len(values), averaged)
    sizes = np.diff(starts, append=len(values))
    means = np.add.reduceat(values, starts, dtype=np.float64) / sizes
    return {"peaks": _points(steps[peaks], values[peaks]), "means": _points(steps[starts + sizes // 2], means)}


def _points(steps: np.ndarray, values: np.ndarray) -> list[tuple[int, float]]:
    return [(step, float(f"{value:.5g}")) for step, value in zip(steps.tolist(), values.tolist(), strict=True)]
