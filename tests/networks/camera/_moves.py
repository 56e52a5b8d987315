"""Random camera moves with their labels. Distances are fractions of the frame's short side."""

from dataclasses import dataclass

import numpy as np

_PRIOR = {"static": 0.3, "horizontal": 0.14, "vertical": 0.07, "zooming": 0.1, "rotating": 0.03, "complex": 0.36}
_KINDS = ("horizontal", "vertical", "zooming", "rotating")
_KIND_PRIOR = (0.38, 0.3, 0.24, 0.08)
_MAX_STEP = np.array([0.3, 0.22, 0.1, 0.1])  # per half second, by kind
_SWAY = np.array([1, 0.9, 0.25, 0.3])  # a hand shifts the frame more than it zooms or turns it
_MIN_SHAKES = 6  # steps; fewer may look like a pan
_VISIBLE = 0.04  # the least that a camera moves in a clip that is not static


@dataclass(frozen=True)
class Move:
    """A camera move at 2 fps.

    Attributes:
        turn: (P, 4) steps, as `Step.camera` has them, that move near and far things alike: pans, zooms and sway.
        travel: (P, 4) steps that are larger for near things; these are for the mean depth.
    """

    label: str
    turn: np.ndarray
    travel: np.ndarray


def random_move(rng: np.random.Generator) -> Move:
    """One of 1.5 to 20 seconds."""
    pairs = int(np.clip(rng.lognormal(1.95, 0.55), 3, 40))
    label = str(rng.choice(list(_PRIOR), p=list(_PRIOR.values())))
    none = np.zeros((pairs, 4))
    if label == "static":
        sway = _sway(rng, pairs, _log_uniform(rng, 0.004, 1.5 * _VISIBLE)) if rng.random() < 0.35 else none
        return Move(label, sway, none)
    if label == "complex" and rng.random() < 0.4:
        extent = _log_uniform(rng, 1.3 * _VISIBLE, 0.7)
        sway = (_shake if rng.random() < 0.25 else _sway)(rng, pairs, extent)
        return Move(label, sway, np.zeros_like(sway))
    steps = _mixed(rng, pairs) if label == "complex" else _single(rng, pairs, _KINDS.index(label))
    most_sway = 0.7 if label == "complex" else 0.2
    sway = _sway(rng, pairs, rng.uniform(0, most_sway) * _extent(steps)) if rng.random() < 0.5 else none
    if label == "rotating" or rng.random() < 0.5:
        return Move(label, steps + sway, none)
    if label == "zooming" and rng.random() < 0.5:  # forwards, looking down or aside
        steps[:, :2] += steps[:, 2:3] * rng.normal(0, (0.25, 0.5))
    if label == "horizontal" and rng.random() < 0.25:  # around a subject
        sway = sway - steps * rng.uniform(0.3, 0.8) * (1, 0, 0, 0)
    return Move(label, sway, steps)


def _single(rng: np.random.Generator, pairs: int, kind: int) -> np.ndarray:
    """One kind of motion, with a little of the others."""
    main = _along(rng, pairs, kind, _log_uniform(rng, 1.2 * _VISIBLE, 2.5 if kind < 2 else 0.9))
    drift = rng.normal(0, rng.choice([0.0, 0.08, 0.16]), 4) * (1, 1, 0.6, 0.4)
    steps: np.ndarray = main + main[:, kind, None] * drift
    return steps


def _mixed(rng: np.random.Generator, pairs: int) -> np.ndarray:
    """Two kinds of motion of similar size."""
    one, other = rng.choice(4, 2, replace=False, p=_KIND_PRIOR)
    first = _along(rng, pairs, one, _log_uniform(rng, 1.5 * _VISIBLE, 1.2))
    return first + _along(rng, pairs, other, _extent(first) * rng.uniform(0.35, 1))


def _along(rng: np.random.Generator, pairs: int, kind: int, distance: float) -> np.ndarray:
    """Steps of one kind: even, eased, for a part of the time, or there and back."""
    time = (np.arange(pairs) + 0.5) / pairs
    profiles = [
        np.ones(pairs),
        np.exp(-(((time - rng.random()) / rng.uniform(0.3, 0.8)) ** 2)),
        np.abs(time - rng.random()) < rng.uniform(0.25, 0.5),
        np.tanh(8 * (time - rng.uniform(0.3, 0.7))),
    ]
    speed = profiles[rng.choice(4, p=(0.38, 0.25, 0.12, 0.25))] * rng.lognormal(0, rng.uniform(0, 0.25), pairs)
    steps = np.zeros((pairs, 4))
    steps[:, kind] = speed * rng.choice([-1, 1])
    steps *= distance / _extent(steps)
    return steps / max(1.0, float((np.abs(steps) / _MAX_STEP).max()))


def _sway(rng: np.random.Generator, pairs: int, extent: float) -> np.ndarray:
    """A hand that holds an aim, more or less firmly."""
    places = rng.normal(0, 1, (pairs + 1, 4)) * _SWAY * rng.lognormal(0, 0.35, 4)
    memory = rng.uniform(0.3, 1)
    for k in range(1, pairs + 1):
        places[k] += memory * places[k - 1]
    steps = np.diff(places, axis=0)
    return steps * extent / _extent(steps)


def _shake(rng: np.random.Generator, pairs: int, extent: float) -> np.ndarray:
    """To and fro along one axis, which is no pan."""
    sizes = _SWAY * rng.uniform(0, 0.3)
    sizes[rng.integers(2)] = 1
    steps = np.diff(rng.normal(0, sizes, (max(pairs, _MIN_SHAKES) + 1, 4)), axis=0)
    return steps * min(extent, _MAX_STEP[1]) / _extent(steps)


def _extent(steps: np.ndarray) -> float:
    return float(np.linalg.norm(np.ptp(np.cumsum(np.vstack([np.zeros(4), steps]), axis=0), axis=0)))


def _log_uniform(rng: np.random.Generator, low: float, high: float) -> float:
    return float(np.exp(rng.uniform(np.log(low), np.log(high))))
