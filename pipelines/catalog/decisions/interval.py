"""A fraction with its 95 % interval, from a sample in which the clips of one video are similar.

It is the Clopper-Pearson interval at the effective sample size: the number of independent clips that would give the
variance that is seen between the videos.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

_TAIL = 0.025


class Estimate(NamedTuple):
    """The fraction of right verdicts, the ends of its interval, and the size of the sample."""

    fraction: float
    low: float
    high: float
    clips: int
    videos: int


def estimate(is_right: Sequence[bool], videos: Sequence[str]) -> Estimate:
    """Return the estimate from at least one answer, each with its clip's video."""
    from scipy.special import betaincinv  # slow to import, and most reports have no audit

    clips, fraction = len(is_right), float(np.mean(is_right))
    residuals = np.bincount(np.unique(videos, return_inverse=True)[1], np.asarray(is_right) - fraction)
    count, effective = len(residuals), float(clips)
    if count > 1 and residuals.any():
        variance = count / (count - 1) * (residuals**2).sum() / clips**2
        effective = min(effective, fraction * (1 - fraction) / variance)
    right, wrong = effective * fraction, effective * (1 - fraction)
    low = betaincinv(right, wrong + 1, _TAIL) if right else 0.0
    high = betaincinv(right + 1, wrong, 1 - _TAIL) if wrong else 1.0
    return Estimate(fraction, float(low), float(high), clips, count)
