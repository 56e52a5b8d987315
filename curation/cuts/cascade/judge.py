"""The network that says what each frame is: inside a shot, the first of a new one, or part of a gradual transition.

Five dilated convolutions in time over what `evidence` tells of every frame, learned from many films. They
are few and small, so that numpy runs them faster than the film is decoded.
"""

import functools
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from curation.cuts.cascade.evidence import REACH, evidence
from curation.cuts.cut import Kind

WEIGHTS = Path(__file__).with_name("judge.npz")
DILATIONS = (1, 2, 4, 8, 16)
CONTEXT = REACH + 1 + sum(DILATIONS)  # frames on either side that a judgement depends on
CLIPPED = 6.0  # standard deviations
PROPOSED = 0.05  # probability from which on a transition is looked at again
SURE = 0.75  # confidence of both networks from which on no rule may overrule them; a passing car had up to 0.68
_LONG_FRAMES, _CERTAIN, _INSIDE_LONG = 32, 0.95, 0.8  # the probability falls slowly beyond a long transition
_MAYBE = 0.3  # of a gradual transition's probability; frames with less divide it from the next one


@dataclass(frozen=True)
class Transition:
    """Positions in the frames judged: the first mixed frame, and the first of the new shot; the same of a hard cut."""

    kind: Kind
    start: int
    end: int
    probability: float
    exact_start: bool = False  # as in `Cut`
    exact_end: bool = False


class Judge:
    """The network with its weights, by name as tests/networks/cuts writes them."""

    def __init__(self, weights: dict[str, np.ndarray]) -> None:
        self._weights = {name: array.astype(np.float32) for name, array in weights.items()}

    def transitions(self, thumbs: np.ndarray) -> list[Transition]:
        """All that may be one among thumbs (N, THUMB_BYTES) of consecutive frames."""
        return self.transitions_of(evidence(thumbs))

    def transitions_of(self, rows: np.ndarray) -> list[Transition]:
        """The same from rows of evidence."""
        return transitions(self.of(rows), PROPOSED)

    def of(self, rows: np.ndarray) -> np.ndarray:
        """(N, 3) from rows of evidence: shares of in a shot, first frame of a new one, and inside a transition."""
        w = self._weights
        x = np.clip((rows - w["mean"]) / w["deviation"], -CLIPPED, CLIPPED)
        x = np.maximum(_convolved(x, w["first"], w["first_bias"], 1), 0)
        for k, dilation in enumerate(DILATIONS):
            x = x + np.maximum(_convolved(x, w[f"block{k}"], w[f"block{k}_bias"], dilation), 0)
        logits = x @ w["last"] + w["last_bias"]
        odds = np.exp(logits - logits.max(1, keepdims=True))
        shares: np.ndarray = odds / odds.sum(1, keepdims=True)
        return shares


def transitions(shares: np.ndarray, least: float) -> list[Transition]:
    """What may be one by the (N, 3) shares of consecutive frames, and is at least so probable.

    Where frames look like a gradual transition, a hard cut among them is given too: one of the two is wrong, or both.
    """
    _, hard, gradual = shares.T
    changing = hard + gradual
    found = []
    around = np.convolve(np.pad(hard, 1), np.ones(3), "valid")  # one cut, which neighbouring frames may share
    is_peak = (hard >= np.roll(hard, 1)) & (hard > np.roll(hard, -1)) & (around >= least)
    for at in np.flatnonzero(is_peak).tolist():
        # Doubt about the kind is no doubt about the transition, so the likelier kind gets the probability of both.
        other = gradual[max(0, at - 1) : at + 1].max()
        probability = around[at] + other if around[at] > other else around[at]
        found.append(Transition("hard", at, at, min(1.0, float(probability))))
    strengths = np.where(gradual >= around, changing, gradual)
    while len(strengths) and (strength := float(strengths.max())) >= least:
        peak = int(strengths.argmax())
        first, stop = _run_around(changing > _MAYBE * strength, peak)
        if strengths[first:stop].min() >= 0:  # else it is the slope of a stronger one
            is_long = stop - first > _LONG_FRAMES and strength > _CERTAIN
            inside = first + np.flatnonzero(changing[first:stop] >= (_INSIDE_LONG if is_long else strength / 2))
            found.append(Transition("gradual", int(inside[0]), int(inside[-1]) + 1, min(1.0, strength)))
        strengths[first:stop] = -1
    return sorted(found, key=lambda each: each.start)


def _run_around(is_inside: np.ndarray, at: int) -> tuple[int, int]:
    """Return the first and the end position of the run of true values that includes `at`."""
    outside = np.flatnonzero(~is_inside)
    return int(outside[outside < at].max(initial=-1)) + 1, int(outside[outside > at].min(initial=len(is_inside)))


def _convolved(x: np.ndarray, kernel: np.ndarray, bias: np.ndarray, dilation: int) -> np.ndarray:
    """Convolution in time, (N, in) to (N, out), with a kernel (3, in, out); zeros lie beyond the ends."""
    out = x @ kernel[1] + bias
    if len(x) > dilation:
        out[dilation:] += x[:-dilation] @ kernel[0]
        out[:-dilation] += x[dilation:] @ kernel[2]
    return out


@functools.cache
def published() -> Judge:
    """The network as it comes with this package."""
    with np.load(WEIGHTS) as weights:
        return Judge(dict(weights))
