"""The probability that a clip shows something, from words, from examples, or from both.

The words, or else the mean of the examples, give a first linear classifier of frames. Logistic regression on the
examples then corrects it. A clip has the probability of its most likely frame.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from curation.scorers.concepts.calibration import calibration_of, unit

VERSION = 3
"""Raise it when the same definition gives other values, so that stored columns are written again."""
LIKELY = 0.5
WITHOUT = 0.5
"""How much what is not wanted counts against what is."""

# Standard deviations of the correction's prior, from the part `tuning` of tests/benchmarks/similarity/concepts.py.
_WEIGHT_SPREAD = 16.0
_BIAS_SPREAD = 3.0
_FAR_OFF = 0.2  # in probability; another frame than the thumbnail's has to be decoded


class Description(NamedTuple):
    """What clips show. An example is the embeddings (frames, dimension) of a clip or an image."""

    text: str = ""
    without: Sequence[str] = ()
    yes: Sequence[np.ndarray] = ()
    no: Sequence[np.ndarray] = ()


@dataclass(frozen=True)
class Classifier:
    """A frame's logit is the product of its embedding with `weights`, plus `bias`."""

    weights: np.ndarray
    bias: float

    def logits(self, products: np.ndarray) -> np.ndarray:
        """Return the clips' logits from the products (clips, frames)."""
        return np.asarray(products.max(axis=1) + self.bias)

    def probabilities(self, frames: np.ndarray) -> np.ndarray:
        """Return the clips' probabilities from their embeddings (clips, frames, dimension)."""
        return probability(self.logits(np.vecdot(frames, self.weights)))

    def telling_frame(self, frames: np.ndarray) -> int:
        """Return the frame that explains a clip's value: the middle one, unless it is far off.

        `frames`: the clip's embeddings (frames, dimension).
        """
        each, middle = self.probabilities(frames[:, None]), len(frames) // 2
        return int(each.argmax()) if each.max() - each[middle] > _FAR_OFF else middle


def probability(logits: np.ndarray) -> np.ndarray:
    return np.asarray(np.exp(-np.logaddexp(0, -logits)))


def least_sure(probabilities: np.ndarray) -> np.ndarray:
    """Return the order in which to ask about clips: those closest to 0.5 come first."""
    return np.argsort(np.abs(probabilities - LIKELY), kind="stable")


def fit(model: str, direction_of: Callable[[str], np.ndarray], wanted: Description) -> Classifier:
    """Return the classifier of this model's embeddings.

    Args:
        direction_of: as `Phrases.direction`.
        wanted: has a text, or an example in `yes`.
    """
    calibration = calibration_of(model)
    examples = np.array([frames.mean(axis=0) for frames in (*wanted.yes, *wanted.no)], np.float64)
    if wanted.text:
        scale, direction = calibration.text, direction_of(wanted.text)
    else:
        scale, direction = calibration.examples, unit(examples[: len(wanted.yes)].mean(axis=0))
    weights = scale.slope * direction
    if wanted.without:
        unwanted = np.mean([direction_of(phrase) for phrase in wanted.without], axis=0)
        weights = weights - WITHOUT * calibration.text.slope * unwanted
    first = Classifier(weights.astype(np.float32), -scale.slope * scale.middle)
    return _corrected(first, examples, np.arange(len(examples)) < len(wanted.yes)) if len(examples) else first


def _corrected(first: Classifier, examples: np.ndarray, is_yes: np.ndarray) -> Classifier:
    """Return the most probable classifier under a Gaussian prior around `first`."""
    from scipy.optimize import minimize

    centre = examples.mean(axis=0)  # what all examples share says nothing about the answers
    features = np.column_stack([_WEIGHT_SPREAD * (examples - centre), np.full(len(examples), _BIAS_SPREAD)])
    offsets = examples @ first.weights + first.bias
    # Else many near misses outweigh the few examples of something rare, such as one character.
    counts = np.where(is_yes, np.sqrt(max(1, (~is_yes).sum() / max(1, is_yes.sum()))), 1)

    def loss_and_gradient(change: np.ndarray) -> tuple[float, np.ndarray]:
        logits = offsets + features @ change
        loss = counts @ np.logaddexp(0, np.where(is_yes, -logits, logits)) + change @ change / 2
        return loss, (counts * (probability(logits) - is_yes)) @ features + change

    change = minimize(loss_and_gradient, np.zeros(features.shape[1]), jac=True, method="L-BFGS-B").x
    weights = _WEIGHT_SPREAD * change[:-1]
    bias = _BIAS_SPREAD * change[-1] - centre @ weights
    return Classifier((first.weights + weights).astype(np.float32), float(first.bias + bias))
