"""The few lengths at which a fine-tuning recipe trains, chosen from the clips."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from curation.plural import agreeing, plural
from model.data.selection import fits
from model.data.table import SampleTable
from model.training.run_file.config import StageConfig
from model.training.tools.recipe import _distinct

_MOST_LENGTHS = 4  # each is a shape of its own, with its own batches
_LEAST_GAIN = 0.01  # of all clips, for a further length
_SLOWER = 0.9  # of the model's rate; below it, more than every tenth frame is a repeated one


def with_lengths(
    stage: StageConfig, table: SampleTable, notes: list[str], *, frame_step: int, resample: bool
) -> StageConfig:
    """Return the stage with the lengths that keep most of each clip, up to its `frames`. Changes are added to `notes`.

    Args:
        frame_step, resample: as the model's `FineTuning.frame_step` and `Family.resamples`.
    """
    clips = _distinct(table, "length", ("frames", "rate_fps"))
    longest = np.zeros(len(clips["count"]), np.int64)
    for frames in range(1 + frame_step, stage.frames + 1, frame_step):
        longest[fits(clips["frames"], clips["rate_fps"], frames, stage.fps, resample=resample)] = frames
    counts = clips["count"] * (longest > 0)
    if not counts.any():  # photos alone keep the model's length for their validation videos
        return stage

    if resample and (slow := int(counts[clips["rate_fps"] < _SLOWER * stage.fps[0]].sum())):
        are = f"{plural(slow, 'clip')} {agreeing(slow, 'are')}"
        notes.append(f"{stage.name}: {are} slower than {stage.fps[0]:g} fps, so frames are repeated, which may stutter")
    frames, *shorter = _best_lengths(longest[counts > 0], counts[counts > 0])
    if frames < stage.frames or shorter:
        too_short = counts[longest < stage.frames].sum() / counts.sum()
        chosen = f"frames: {frames}" + (f", frame_buckets: {shorter}" if shorter else "")
        notes.append(f"{stage.name}: {chosen}, since {too_short:.0%} of the clips are too short for {stage.frames}")
    return replace(stage, frames=frames, frame_buckets=(*shorter, *stage.frame_buckets))


def _best_lengths(longest: np.ndarray, counts: np.ndarray) -> list[int]:
    """Add one length after the other, each the one that gains most. Returns them in descending order.

    A clip counts with the fraction of its own longest length that it trains at.
    """
    chosen: list[int] = []
    taken = np.zeros(len(longest))
    while len(chosen) < _MOST_LENGTHS:
        gains = {}
        for length in np.unique(longest).tolist():
            more = np.where(length <= longest, np.maximum(0, length - taken), 0)
            gains[length] = np.average(more / longest, weights=counts)
        best = max(gains, key=gains.__getitem__)
        if chosen and gains[best] < _LEAST_GAIN:
            break
        chosen.append(best)
        taken = np.where(best <= longest, np.maximum(taken, best), taken)
    return sorted(chosen, reverse=True)
