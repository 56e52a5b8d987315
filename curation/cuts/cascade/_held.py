"""Frames that only hold the image before them, as in animation on twos or video that was stored at a higher rate.

After a held frame the image takes a double step, which the networks mistake for a cut. So they do not see held frames.
"""

from itertools import pairwise

import numpy as np

from curation.cuts.pairs import plain_steps

_LONGEST_S = 0.17  # on fours; an image that stays longer may be a shot
_NOISE = 1.5  # grey levels by which coding may change a held frame
_HELD = 0.2  # the most that it changes, as a fraction of the steps before and after it
_MAX_STEP = 55.0  # grey levels; beside a larger step the image may be a shot, as in a fast series of photos


def new_frames(thumbs: np.ndarray, rate_fps: float) -> np.ndarray:
    """Positions of the thumbs (N, THUMB_BYTES) that are not held."""
    is_new = np.ones(len(thumbs), bool)
    steps = plain_steps(thumbs) if len(thumbs) > 1 else np.zeros(0)
    for before, after in pairwise(np.flatnonzero(steps > _NOISE).tolist()):
        if 1 < after - before <= _LONGEST_S * rate_fps:
            smaller, larger = sorted(steps[[before, after]])
            is_held = steps[before + 1 : after].max() < _HELD * smaller and larger < _MAX_STEP
            is_new[before + 2 : after + 1] = not is_held
    return np.flatnonzero(is_new)
