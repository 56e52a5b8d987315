"""Frame rate conversion without judder: frames at exactly even times, interpolated along the optical flow.

Taking the nearest frame turns an even pan at 24 fps into steps of 1, 2, 1, 2 frames at 16. A video that was converted
that way before (24 in 30 fps) holds repeated frames; these are dropped first. Quality and cost are measured by
`tests.benchmarks.encoding.even_motion`.
"""

from collections.abc import Iterator

import cv2
import numpy as np
from av.video.frame import VideoFrame

from curation.clips._delivered_frames import DeliveredFrames
from curation.video.color import Color

_SMOOTH = 12  # frames on each side: two periods of the slowest common cadence (25 in 30)
_SNAP = 0.05  # of a frame interval: this close, the real frame is better than an interpolated one
_FLOW_PX = 480  # longer side at which the flow is estimated


def even_frames(source: DeliveredFrames, wanted_s: list[np.ndarray]) -> Iterator[VideoFrame]:
    """Frames at exactly the times of each piece, from frames in 8-bit 4:2:0."""
    times_s = _captured_s(source.timing.times_s) if source.has_repeats else source.timing.times_s
    places = np.maximum.accumulate(np.concatenate([positions(times_s, each) for each in wanted_s]))
    needed = np.union1d(np.floor(places), np.ceil(places)).astype(int)
    decoded = zip(needed.tolist(), source.at(needed), strict=True)
    at, after = next(decoded)
    before = after
    for place in places.tolist():
        while at < place:
            before, (at, after) = after, next(decoded)
        yield after if at == place else _between(before, after, place % 1)


def _captured_s(times_s: np.ndarray) -> np.ndarray:
    """When the frames were captured. An earlier conversion rounded each time to its grid; an average undoes that."""
    window = np.hanning(2 * _SMOOTH + 1)
    padded = np.pad(times_s, _SMOOTH, mode="reflect", reflect_type="odd")
    smooth = np.convolve(padded, window / window.sum(), "valid")
    interval = np.diff(times_s).min(initial=np.inf)
    return np.clip(smooth, times_s - interval, times_s + interval)


def _between(before: VideoFrame, after: VideoFrame, fraction: float) -> VideoFrame:
    """In YUV throughout: by way of RGB, the new frames would be darker than the real ones around them."""
    planes = (each.to_ndarray(format="yuv444p", threads=1) for each in (before, after))
    first, second = (cv2.merge(list(each)) for each in planes)
    made = np.stack(cv2.split(interpolate(first, second, fraction)))
    frame = VideoFrame.from_ndarray(made, "yuv444p").reformat(format="yuv420p", threads=1)
    Color.of(after).tag(frame)
    return frame


def positions(times_s: np.ndarray, wanted_s: np.ndarray) -> np.ndarray:
    """Where each wanted time lies among the frames, as a fractional index; whole where real frames are even already."""
    exact = np.interp(wanted_s, times_s, np.arange(len(times_s)))
    nearest = np.rint(exact)
    steps = np.diff(times_s[nearest.astype(int)])
    if not len(steps) or np.ptp(steps) <= 2 * _SNAP * steps.mean():
        return nearest
    return np.where(np.abs(exact - nearest) < _SNAP, nearest, exact)


def interpolate(before: np.ndarray, after: np.ndarray, fraction: float) -> np.ndarray:
    """The image (height, width, 3; luma first) at `fraction` of the time between two: both warped, and blended."""
    height, width = before.shape[:2]
    scale = min(1.0, _FLOW_PX / max(width, height))
    small = max(64, round(width * scale)), max(64, round(height * scale))  # DIS needs room for its pyramid
    a, b = (cv2.resize(cv2.extractChannel(each, 0), small, interpolation=cv2.INTER_AREA) for each in (before, after))
    return cv2.addWeighted(
        _warped(before, a, b, fraction), 1 - fraction, _warped(after, b, a, 1 - fraction), fraction, 0
    )


def _warped(frame: np.ndarray, grey: np.ndarray, other: np.ndarray, fraction: float) -> np.ndarray:
    """The frame, moved by `fraction` of the flow from its grey copy to another."""
    height, width = frame.shape[:2]
    flow = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM).calc(grey, other, None)  # type: ignore[call-overload]
    flow *= fraction * np.array([width / grey.shape[1], height / grey.shape[0]], np.float32)
    flow = cv2.resize(flow, (width, height))
    x, y = np.meshgrid(np.arange(width, dtype=np.float32), np.arange(height, dtype=np.float32), sparse=True)
    # The flow is known where a pixel starts, not where it arrives: one fixed-point step inverts it.
    flow = cv2.remap(flow, x - flow[..., 0], y - flow[..., 1], cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
    return cv2.remap(frame, x - flow[..., 0], y - flow[..., 1], cv2.INTER_CUBIC, borderMode=cv2.BORDER_REPLICATE)
