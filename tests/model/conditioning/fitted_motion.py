"""A motion map from scores that are all in memory, as a reference for the one from a summary of shards."""

import math
from collections.abc import Iterable

from model.conditioning.motion import MotionBuckets

_KNOTS = 33


def fitted_map(scores: Iterable[float]) -> MotionBuckets:
    values = sorted(value for value in map(float, scores) if math.isfinite(value))
    quantiles = []
    for i in range(_KNOTS if values else 0):
        at = i / (_KNOTS - 1) * (len(values) - 1)
        low = int(at)
        high = min(low + 1, len(values) - 1)
        quantiles.append(values[low] + (at - low) * (values[high] - values[low]))
    return MotionBuckets.of_quantiles(len(values), quantiles)
