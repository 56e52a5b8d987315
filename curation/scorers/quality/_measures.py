"""Quality measures that need no model. Frames are (N, H, W) full-range luma.

`sharpness`, `exposure`, `graphics` and `slideshow` take the 2 fps frames of about 512x288 pixels; `shake`
takes every frame, tiny. The constants were chosen on the tuning part of tests/benchmarks/clean_clips/clean.py.
"""

import itertools
import math

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.alignment import aligned
from curation.scorers.overlays.bars import Luma, evenly

_FRAMES = 5
_MOST_ENLARGED = 1.7  # at 2, crisp renderings of 128 px count as blurred; at 1.5, a blurred test video of 144p does not
_SHAKE_S = 6.0  # from the middle of a clip
_STILL_AGREEMENT = 0.5  # in a still image, most corners move together
_STILL_LEVELS, _NEW_SLIDE_LEVELS = 3, 30  # over `_SLOW_GAP`, tuning stills changed by under 2 levels, or by over 45
_SLOW_GAP = 6  # frames at 2 fps
_STEADY = 0.3  # percent of the frame; less is not examined further
_FAST_PAN = 50.0  # percent of the frame in a second; the shaky tuning clips above the limit of `clean` have up to 41
_PAN_S = 0.4  # over which a pan keeps its direction, and shake does not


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
    """Distance from all black or all white, 0 to 1: of the highlights from black, or of the shadows from white."""
    values = []
    for frame in evenly(frames, _FRAMES):
        shadows, highlights = np.searchsorted(_histogram(frame).cumsum(), (0.03, 0.97))
        values.append(min(highlights, 255 - shadows) / 255)
    return float(np.median(values))


def graphics(frames: Luma) -> float:
    """Fraction of the image that is perfectly flat in one of its three commonest tones, as drawn backgrounds are."""
    values = []
    for frame in evenly(frames, _FRAMES):
        flat = cv2.morphologyEx(frame, cv2.MORPH_GRADIENT, np.ones((5, 5), np.uint8)) <= 1
        values.append(np.sort(_histogram(frame, flat.view(np.uint8)))[-3:].sum())
    return float(np.median(values))


def slideshow(frames: Luma) -> float:
    """Fraction of the time in which the clip is a still image, also one that is panned or zoomed. Needs two frames."""
    gap = min(2, len(frames) - 1)
    starts = evenly(np.arange(len(frames) - gap), 4)

    def change(first: int, apart: int) -> float:
        return _unexplained(cv2.pyrDown(frames[first]), cv2.pyrDown(frames[first + apart]))

    def is_still(start: int) -> bool:
        if change(start, gap) >= _STILL_LEVELS:
            return False
        # Clouds, or a person who stands still, change too little in a second.
        longer = min(_SLOW_GAP, len(frames) - 1)
        return not _STILL_LEVELS <= change(min(start, len(frames) - 1 - longer), longer) < _NEW_SLIDE_LEVELS

    return float(np.mean([is_still(start) for start in starts]))


def shake(frames: Luma, rate_fps: float) -> float:
    """Median distance of the camera from its smoothed path, in percent of the frame. Frames must not repeat.

    A camera that follows fast action is never even, so in a fast pan the distance counts relative to its speed.
    """
    step = max(1, round(rate_fps / 15))
    count = round(_SHAKE_S * rate_fps)
    first = max(0, (len(frames) - count) // 2)
    frames, fps = frames[first : first + count : step], rate_fps / step
    shifts = _shifts(frames)
    whole = float(np.median(np.linalg.norm(_jitter(shifts, fps), axis=1)))
    if whole < _STEADY:
        return whole
    # A dancer before a plain wall looks like shake. But only the camera moves opposite sides of the frame together.
    shared = 0.0
    for axis, scale in ((2, (1 / 3, 1)), (1, (1, 1 / 3))):
        one, other = (_jitter(_shifts(side), fps) * scale for side in np.array_split(frames, 3, axis)[::2])
        shared = max(shared, float(np.median((one * other).sum(axis=1))))
    pan = cv2.GaussianBlur(shifts, (1, 0), sigmaX=1, sigmaY=_PAN_S * fps)
    pan_speed = fps * float(np.median(np.linalg.norm(pan, axis=1)))
    return max(_STEADY, min(whole, math.sqrt(shared)) / max(1, pan_speed / _FAST_PAN))


def _shifts(frames: Luma) -> NDArray[np.float64]:
    """Return the (N - 1, 2) moves of the image from frame to frame, in percent of its width and height."""
    window = cv2.createHanningWindow((64, 64), cv2.CV_32F)
    squares = [cv2.resize(frame, (64, 64)).astype(np.float32) for frame in frames]
    found = [cv2.phaseCorrelate(a, b) for a, b in itertools.pairwise((s - s.mean()) * window for s in squares)]
    sure = np.flatnonzero([response > 0.25 for _, response in found])
    if len(sure) < 5:
        return np.zeros((max(1, len(found)), 2))
    shifts = np.array([shift for shift, _ in found])[sure]
    speed = np.column_stack([np.interp(np.arange(len(found)), sure, axis) for axis in shifts.T])
    return speed / 64 * 100


def _jitter(shifts: NDArray[np.float64], fps: float) -> NDArray[np.float64]:
    """Return the offsets of the image from its smoothed path."""
    jitter = (shifts - cv2.GaussianBlur(shifts, (1, 0), sigmaX=1, sigmaY=0.15 * fps)).cumsum(axis=0)
    jitter -= cv2.GaussianBlur(jitter, (1, 0), sigmaX=1, sigmaY=0.15 * fps)
    return np.asarray(jitter)


def _histogram(image: Luma, mask: Luma | None = None) -> NDArray[np.float32]:
    fractions: NDArray[np.float32] = cv2.calcHist([image], [0], mask, [256], [0, 256]).ravel() / image.size
    return fractions


def _top_slope(frame: Luma, x: int, y: int) -> float:
    """Mean of the steepest 0.5 % of the differences between neighbouring pixels."""
    height, width = frame.shape
    steeper = _histogram(cv2.absdiff(frame[y:, x:], frame[: height - y, : width - x]))[:0:-1].cumsum()
    return float(np.minimum(steeper / 0.005, 1).sum())


def _unexplained(before: Luma, after: Luma) -> float:
    """The largest local change, in levels, that neither a pan and zoom of the whole image nor noise explains."""
    before = aligned(before, after, agreement=_STILL_AGREEMENT)
    tolerance = cv2.morphologyEx(after, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8)) // 5 + 2
    return float(
        cv2.blur(cv2.subtract(cv2.absdiff(before, after), tolerance).astype(np.float32), (11, 11))[4:-4, 4:-4].max(
            initial=0
        )
    )
