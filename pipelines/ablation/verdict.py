"""What a study may conclude from its scores, and what is within the noise.

Subsets are compared within each seed, which is a block: its models share their start, their noise and their share of
the dataset. What is left after the means of subsets and seeds is the noise, and Tukey's honest significant difference
says how far two of all subsets are apart by chance, in 95 % of studies at most.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache

import numpy as np

CONFIDENCE = 0.95


@dataclass(frozen=True)
class Verdict:
    """Of subsets, the first one being that which the others are measured against."""

    means: list[float]
    gains: list[float]
    """Over the first subset; more is better, whatever the score."""
    margin: float
    """Subsets whose means are less apart than this do not differ beyond the noise."""
    best: int | None
    """The subset to take; None: no difference that helps to choose is beyond the noise."""

    def beyond(self, subset: int) -> int:
        """1: better than the first subset, -1: worse, 0: within the noise."""
        gain = self.gains[subset]
        return 0 if abs(gain) <= self.margin else int(math.copysign(1, gain))


def judge(
    scores: Sequence[Sequence[float]], *, higher_is_better: bool, nested: bool, metrics: int = 1, step: float = 0.0
) -> Verdict:
    """Compare subsets.

    Args:
        scores: (subsets, seeds), at least two of each.
        nested: each subset is a stricter choice from the one before it. Then the mildest one is taken that is not
            worse than the best by more than the standard error of a difference.
        metrics: how many metrics are judged; the confidence holds for all of them together (Bonferroni).
        step: the smallest change of a score that is a count, such as one video of 24. The noise is at least that,
            even where all seeds happen to agree.
    """
    table = np.asarray(scores, np.float64) * (1 if higher_is_better else -1)
    subsets, seeds = table.shape
    means = table.mean(1)
    noise = table - means[:, None] - table.mean(0) + table.mean()
    freedom = (subsets - 1) * (seeds - 1)
    variance = max(float((noise**2).sum()) / freedom, step**2)
    error = math.sqrt(variance / seeds)  # of a mean
    margin = _range(subsets, freedom, 1 - (1 - CONFIDENCE) / metrics) * error
    gains = means - means[0]
    best = int(means.argmax())
    if nested:
        good = [k for k in range(subsets) if gains[k] > margin and means[k] >= means[best] - math.sqrt(2) * error]
        chosen = good[0] if good else None
    else:
        apart = all(means[best] - means[k] > margin for k in range(subsets) if k != best)
        chosen = best if apart else None
    plain = means if higher_is_better else -means
    return Verdict(plain.tolist(), gains.tolist(), margin, chosen)


@cache
def _range(subsets: int, freedom: int, confidence: float) -> float:
    """The largest of all differences that chance makes, in standard errors of a mean."""
    from scipy.stats import studentized_range  # half a second to import

    return float(studentized_range.ppf(confidence, subsets, freedom))
