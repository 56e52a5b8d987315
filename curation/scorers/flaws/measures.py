"""Black and frozen frames, as fractions of a clip's time.

Frames are those that were decoded for motion (2 fps, any size). `shown_s` (N,) is the time from each of them to the
next, or to the clip's end: in a video of variable frame rate it differs.
"""

import itertools

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotScore
from curation.scorers.motion.coarse_flow import PAIR_S

NAME = "flaws"

# ffmpeg's blackdetect calls a pixel black at 10 % of the luma range, and a picture at 98 % black pixels.
BLACK_LEVEL = 26
BLACK_SHARE = 0.98

FROZEN_BELOW = 0.15
"""Mean absolute difference, in grey levels of 255, between frames 0.5 s apart below which the picture is frozen. A
repeated frame that was coded again differs by less; sensor noise on a tripod shot by several times more."""

_MIN_SIDE_PX = 16


def as_grey(frames: NDArray[np.uint8]) -> NDArray[np.uint8]:
    """(N, H, W) of grey or RGB frames. Raises CannotScore: `no_frames`, `too_small`."""
    if len(frames) == 0:
        raise CannotScore("no_frames", "no frame was decoded")
    if min(frames.shape[1:3]) < _MIN_SIDE_PX:
        raise CannotScore("too_small", f"{frames.shape[2]}x{frames.shape[1]} px: below {_MIN_SIDE_PX} px a side")
    return frames if frames.ndim == 3 else np.stack([cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in frames])


def is_black(grey: NDArray[np.uint8]) -> NDArray[np.bool_]:
    """(N,) for N frames."""
    return np.asarray((grey < BLACK_LEVEL).mean(axis=(1, 2)) >= BLACK_SHARE)


def black_fraction(grey: NDArray[np.uint8], shown_s: NDArray[np.floating]) -> float:
    """Of the time."""
    return float(shown_s[is_black(grey)].sum() / shown_s.sum())


def frozen_fraction(grey: NDArray[np.uint8], shown_s: NDArray[np.floating]) -> float:
    """Of the pairs of frames 0.5 s apart. A frame that is shown for longer counts as the pairs of a constant rate."""
    changes = sum(float(cv2.absdiff(a, b).mean()) >= FROZEN_BELOW for a, b in itertools.pairwise(grey))
    pairs = float(np.maximum(1, np.round(shown_s[:-1] / PAIR_S)).sum())
    return 1 - changes / pairs if pairs else 0.0
