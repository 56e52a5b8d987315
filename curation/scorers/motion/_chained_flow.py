"""The flow between two 2 fps frames, chained through as many of the frames between them as its speed needs.

Farneback loses what moves more than about an eighth of the short side, so flow across half a second falls as things
get faster. The constants were chosen on the tuning part of tests/benchmarks/scores/fast_motion.py.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.motion.coarse_flow import (
    FLOW_SHORT_SIDE_PX,
    LEVELS,
    POLY_N,
    POLY_SIGMA,
    PYRAMID_SCALE,
    _measure_fields,
    check_frames,
    farneback,
    grey_frames,
    reduce_field,
    texture,
)
from curation.scoring.scorer import ClipInput

Frame = NDArray[np.uint8]
Flow = NDArray[np.float32]

_WINDOW_PX, _ITERATIONS = 11, 2  # enough for short steps, and a small window smears an object less
_STEP_PX = 3.5  # how far the fastest things should move in a step
_LOST_PX = 7.0
_LOST_CONTRAST = 0.4  # the fraction of a frame's contrast that flow may leave unexplained
_NOISE = 2.0  # levels
_FASTEST = 0.98  # quantile of the pixels
_FEWEST_STEPS = 2  # in one step, a small and fast object leaves no sign that it was lost
_GROWTH = 2  # of the stride from step to step, since a repeated frame looks like a standstill


def chained_motion(clip: ClipInput) -> dict[str, float]:
    """Return the numbers of `CoarseMotion.measure`, from chained flow. Raises CannotScore."""
    gaps_s = check_frames(clip.frames, clip.times)
    frames, numbers = _with_frames_between(clip)
    fields = np.stack([reduce_field(flow) for flow in _chained_flows(frames, numbers)])
    _, height, width, _ = fields.shape
    confidence = np.stack([texture(frames[number], (width, height)) for number in numbers[:-1]])
    return _measure_fields(fields, gaps_s, confidence)[0]


def _with_frames_between(clip: ClipInput) -> tuple[list[Frame], list[int]]:
    """Return gray frames inside the clip's crop, and the places of its 2 fps frames among them.

    The run of a very long clip is only its middle. Before and after it, there are just the 2 fps frames.
    """
    starts_s = clip.decoded.edges_s[:-1]
    numbers = np.interp(clip.times, starts_s, np.arange(len(starts_s))).round().astype(int)
    sampled = grey_frames(clip.frames, FLOW_SHORT_SIDE_PX)
    by_number = dict(zip(numbers.tolist(), sampled, strict=True))
    for number, frame in zip(clip.decoded.in_run, clip.decoded.run, strict=True):
        shown = clip.crop.cut(frame, (clip.row["width"], clip.row["height"])) if clip.crop else frame
        if shown.size:
            by_number[number] = np.asarray(cv2.resize(shown, sampled[0].shape[::-1]), np.uint8)
    order = sorted(by_number)
    return [by_number[number] for number in order], np.searchsorted(order, numbers).tolist()


def _chained_flows(frames: Sequence[Frame], numbers: Sequence[int]) -> Iterator[Flow]:
    """Yield the (H, W, 2) flow from each of the frames with these increasing numbers to the next."""
    height, width = frames[0].shape
    pixels = np.dstack(np.meshgrid(np.arange(width), np.arange(height))).astype(np.float32)
    stride = _GROWTH
    for at, end in pairwise(numbers):
        longest = math.ceil((end - at) / _FEWEST_STEPS)
        places = pixels.copy()
        while at < end:
            steps_left = math.ceil((end - at) / min(stride, longest))
            stride = round((end - at) / steps_left)
            before, after = frames[at], frames[at + stride]
            flow = _short_flow(before, after)
            distance_px = _fastest_px(flow)
            is_unexplained = _differs(before, _sampled(after, pixels + flow))
            if stride > 1 and (is_unexplained or distance_px > _LOST_PX):
                stride //= 2
                continue
            if is_unexplained:  # no frame lies between them, so search farther
                flow = farneback(before, after)
            places += _sampled(flow, places)
            at += stride
            stride = max(1, round(stride * _STEP_PX / max(distance_px, _STEP_PX / _GROWTH)))
        yield places - pixels


def _short_flow(before: Frame, after: Frame) -> Flow:
    unknown: Any = None
    flow = cv2.calcOpticalFlowFarneback(
        before, after, unknown, PYRAMID_SCALE, LEVELS, _WINDOW_PX, _ITERATIONS, POLY_N, POLY_SIGMA, 0
    )
    return np.asarray(flow, np.float32)


def _fastest_px(flow: Flow) -> float:
    """Return how far the fastest things move. `np.quantile` takes several times as long."""
    distances = np.sort(np.hypot(flow[::4, ::4, 0], flow[::4, ::4, 1]), axis=None)
    ranks = np.arange(len(distances))
    return float(np.interp(_FASTEST * ranks[-1], ranks, distances))


def _sampled(image: np.ndarray, places: np.ndarray) -> np.ndarray:
    """Return the image at these places. What has left the frame moves on like the frame's edge."""
    no_second_map: Any = None  # separate maps of x and y would be copied
    return cv2.remap(image, places, no_second_map, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)


def _differs(frame: Frame, warped: Frame) -> bool:
    difference = cv2.norm(frame, warped, cv2.NORM_L1) / frame.size
    _, contrast = cv2.meanStdDev(frame)
    return bool(difference > _LOST_CONTRAST * contrast.item() + _NOISE)
