"""Transitions made of motion: pushes, spins and animated wipes.

The networks were trained to ignore motion. But where two calm stretches show unrelated images with a short burst of
change between them, the burst is a transition, or a whip pan that serves as one.
"""

import numpy as np

from curation.cuts.cascade.judge import Transition
from curation.cuts.pairs import halved, plain_steps

_LONGEST_S, _CALM_S = 1.2, 0.6
_MIN_STEP = 8.0  # grey levels
_EDGE = 0.25  # fraction of its largest step at which a burst ends
_RATIO = 5.0  # its mean step over that of the less calm side that gives a confidence of 0.5
_RELATED = 0.4  # correlation
_MIN_AREA, _CHANGED = 0.6, 10  # fraction of the frame that must change, and by how many grey levels


def bursts(thumbs: np.ndarray, rate_fps: float) -> list[Transition]:
    """Candidates among thumbs (N, THUMB_BYTES) of consecutive frames, weak ones too."""
    longest, calm = max(1, round(_LONGEST_S * rate_fps)), max(4, round(_CALM_S * rate_fps))
    if len(thumbs) < 2 * calm:
        return []
    steps, found = plain_steps(thumbs), []
    for peak in np.flatnonzero(steps > _MIN_STEP).tolist():
        low = max(0, peak - longest)
        around = steps[low : peak + longest]
        if low + around.argmax() != peak:
            continue
        large = low + np.flatnonzero(around > _EDGE * steps[peak])
        first, last = int(large[0]), int(large[-1]) + 1
        if (
            len(large) < max(3, (last - first) / 2)
            or last - first > longest
            or not calm <= first < last <= len(steps) - calm
        ):
            continue
        a, b = halved(thumbs[[first, last]]).reshape(2, -1).astype(np.float32)
        if (np.abs(a - b) > _CHANGED).mean() >= _MIN_AREA and np.cov(a, b)[0, 1] <= _RELATED * a.std() * b.std():
            usual = max(steps[first - calm : first].mean(), steps[last : last + calm].mean(), 1.0)
            odds = float(steps[first:last].mean() / usual / _RATIO) ** 3
            found.append(Transition("gradual", first + 1, last, odds / (1 + odds)))
    return found
