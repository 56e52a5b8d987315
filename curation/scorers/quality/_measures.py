"""Quality measures that need no model. Frames are (N, H, W) full-range luma.

They take the 2 fps frames of about 512x288 pixels.
The constants were chosen on the tuning part of tests/benchmarks/clean_clips/clean.py.
"""

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays.bars import Luma, evenly

_FRAMES = 5
_VISIBLE_LEVELS = 6  # within 10 px; good night scenes have that in over a quarter of the image, and murky ones in less
_MOST_RAISED = 2  # by detail; a night scene has some lights, and an underexposed one has none
_MOST_ENLARGED = 1.7  # at 2, crisp renderings of 128 px count as blurred; at 1.5, a blurred test video of 144p does not


def sharpness(frames: Luma, own_scale: float = 1.0) -> float:
    """How much of their slope the strongest edges lose to a slight blur: near 0 if blurred already, 0.6 if crisp.

    After Crete et al. 2007, but of the strongest edges only, so that a sharp subject before a soft background is sharp.
    The worse of the two directions counts, because motion blurs along one.
    `own_scale` is the video's size over that of the frames. A tiny video is enlarged less than they are.
    """
    scale = _MOST_ENLARGED * own_scale
    values = []
    for frame in evenly(frames, _FRAMES):
        if scale < 1:
            size = [max(2, round(side * scale)) for side in frame.shape[::-1]]
            frame = cv2.resize(frame, size)
        blurred = cv2.blur(frame, (5, 5))
        kept = [(_top_slope(blurred, *axis) + 1) / (_top_slope(frame, *axis) + 1) for axis in ((1, 0), (0, 1))]
        values.append(max(0.0, 1 - max(kept)))
    return float(np.median(values))


def exposure(frames: Luma) -> float:
    """How much can be seen, 0 to 1: the distance of the highlights from black, or of the shadows from white.

    A night scene is near black and yet full of detail. So the fraction of the image that shows detail can raise it.
    """
    values = []
    for frame in evenly(frames, _FRAMES):
        shadows, highlights = np.searchsorted(_histogram(frame).cumsum(), (0.03, 0.97))
        contrast = cv2.morphologyEx(cv2.pyrDown(frame), cv2.MORPH_GRADIENT, np.ones((5, 5), np.uint8))
        distance = min(highlights, 255 - shadows) / 255
        values.append(np.clip(np.mean(contrast >= _VISIBLE_LEVELS), distance, _MOST_RAISED * distance))
    return float(np.median(values))


def graphics(frames: Luma) -> float:
    """Fraction of the image that is perfectly flat in one of its three commonest tones, as drawn backgrounds are."""
    values = []
    for frame in evenly(frames, _FRAMES):
        flat = cv2.morphologyEx(frame, cv2.MORPH_GRADIENT, np.ones((5, 5), np.uint8)) <= 1
        values.append(np.sort(_histogram(frame, flat.view(np.uint8)))[-3:].sum())
    return float(np.median(values))


def _histogram(image: Luma, mask: Luma | None = None) -> NDArray[np.float32]:
    fractions: NDArray[np.float32] = cv2.calcHist([image], [0], mask, [256], [0, 256]).ravel() / image.size
    return fractions


def _top_slope(frame: Luma, x: int, y: int) -> float:
    """Mean of the steepest 0.5 % of the differences between neighbouring pixels."""
    height, width = frame.shape
    steeper = _histogram(cv2.absdiff(frame[y:, x:], frame[: height - y, : width - x]))[:0:-1].cumsum()
    return float(np.minimum(steeper / 0.005, 1).sum())
