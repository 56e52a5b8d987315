"""The `camera` label: a small network on a summary of a clip's tracked motion, trained by tests/networks/camera."""

import functools
from collections.abc import Sequence
from pathlib import Path

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from curation.scorers.motion.camera import LABELS
from curation.scorers.motion.path import CameraPath, Step

NAME = "camera_network@2"
WEIGHTS = Path(__file__).with_name("camera.npz")

_TINY = 0.005  # of the short side: smaller displacements are noise
_SPEEDS = np.array([0.003, 0.01, 0.04])  # short sides per second, above which the time is counted


def label_and_confidence(path: CameraPath) -> tuple[str, float]:
    """Return one of `LABELS`, and the probability that the network gives it."""
    scores = logits(features(*path.half_seconds()), load(WEIGHTS))
    return LABELS[int(scores.argmax())], round(float(1 / np.exp(scores - scores.max()).sum()), 2)


def features(steps: Sequence[Step], gaps_s: np.ndarray) -> np.ndarray:
    """A clip's row for the network. Directions do not show in it."""
    camera, gradient, votes = (np.array(each) for each in zip(*steps, strict=True))
    whole = np.nansum(gradient, axis=0)
    scale = np.linalg.norm(np.nansum(camera, axis=0)) + np.linalg.norm(whole) + _TINY
    shape = [*np.abs(whole) / scale, whole[0] * whole[1] / scale**2, whole[2] * whole[3] / scale**2]
    summary = [*np.average(votes, axis=0, weights=gaps_s), np.log(gaps_s.sum())]
    return np.concatenate([_path(camera, gaps_s), _path(_median_of_three(camera), gaps_s), shape, summary]).astype(
        np.float32
    )


def _median_of_three(steps: np.ndarray) -> np.ndarray:
    """Without the single steps in which a subject was taken for the scene."""
    known = ~np.isnan(steps[:, 0])
    filtered = steps.copy()
    if known.sum() >= 3:
        filtered[known] = np.median(sliding_window_view(np.pad(steps[known], ((1, 1), (0, 0)), "reflect"), 3, 0), 2)
    return filtered


def _path(steps: np.ndarray, gaps_s: np.ndarray) -> np.ndarray:
    """How far, how straight and how steadily (P, 4) steps lead, in each kind of motion and in all."""
    known = ~np.isnan(steps[:, 0])
    measured = np.average(known, weights=gaps_s)
    steps, gaps_s = (steps[known], gaps_s[known]) if known.any() else (np.zeros((1, 4)), np.ones(1))
    ranges = np.ptp(np.cumsum(np.vstack([np.zeros(4), steps]), axis=0), axis=0)
    lengths = np.abs(steps).sum(0)
    extent, length = np.linalg.norm(ranges), np.linalg.norm(lengths)
    velocities = steps / gaps_s[:, None]
    speeds = np.linalg.norm(velocities, axis=1)
    typical = np.abs(np.median(velocities, axis=0))  # a single bad step does not change it
    unsteady = np.linalg.norm(np.diff(velocities, axis=0), axis=1).sum() / (speeds.sum() + _TINY)
    return np.concatenate(
        [
            np.log(np.array([extent, length, *ranges, np.linalg.norm(typical)]) + _TINY),
            ranges / (extent + _TINY),
            lengths / (length + _TINY),
            ranges / (lengths + _TINY),
            typical / (speeds.mean() + _TINY),
            np.average(speeds[:, None] > _SPEEDS, axis=0, weights=gaps_s),
            [unsteady, measured],
        ]
    )


# ----------------------------------------------------------------------------------------------------------------------
# A small fully connected classifier with weights in the package. It runs in NumPy.

Weights = dict[str, np.ndarray]
_LAYERS = 3


def logits(rows: np.ndarray, weights: Weights) -> np.ndarray:
    """(..., classes) for rows of features (..., features)."""
    x: np.ndarray = (rows - weights["mean"]) / weights["deviation"]
    for layer in range(_LAYERS):
        x = (np.maximum(x, 0) if layer else x) @ weights[f"layer{layer}"] + weights[f"bias{layer}"]
    return x


@functools.cache
def load(path: Path) -> Weights:
    """Read the weights that tests/networks/camera/train.py has written."""
    with np.load(path) as weights:
        return {name: array.astype(np.float32) for name, array in weights.items()}
