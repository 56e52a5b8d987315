"""What the overlay network sees: a frame, and beside it what stays put while the scene changes.

Frames are (N, H, W) full-range luma at 2 fps. Every plane is 8-bit, and a signed one has its zero at 128.
"""

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.alignment import aligned
from curation.scorers.overlays.bars import Luma, evenly

Edges = NDArray[np.int16]

PLANES = 8
SIGNED_PLANES = 6
"""The first so many change their sign in a negative image."""
SIZES = ((512, 288), (384, 384), (288, 512))
"""Width and height at which the network sees an image."""

_CLIP_FRAMES = 10
_MOMENTS = 3  # at which the change within a second is measured; at a single one, a real scene may rest
SCENE_AGREEMENT = 0.3  # many corners may belong to an overlay, which does not move with the scene
_SOURCE_FRAMES, _FEWEST_SOURCE_FRAMES = 16, 4
_BLANK, _SIMILAR = 8, 6  # levels: the deviation of a blank thumbnail, and the distance between similar ones
_LEVELS = np.arange(256) - 128
# Square roots, so that a mark of a few levels shows beside an opaque one.
_SIGNED_ROOT = (128 + 11 * np.sign(_LEVELS) * np.sqrt(np.abs(_LEVELS))).astype(np.uint8)
_ROOT = (24 * np.sqrt(np.arange(256))).clip(0, 255).astype(np.uint8)


def size_for(width: int, height: int) -> tuple[int, int]:
    """The one of `SIZES` with the nearest shape."""
    return min(SIZES, key=lambda size: abs(np.log(size[0] * height / (size[1] * width))))


class Planes:
    """The network's input for any frame of a clip of two frames or more. `shared`: see `shared_edges`."""

    def __init__(self, frames: Luma, shared: Edges | None) -> None:
        self._frames, self._edges = frames, _edges(frames)
        some = evenly(self._edges, _CLIP_FRAMES)
        mean = cv2.multiply(some.sum(axis=0, dtype=np.int16), 4 / len(some))  # in quarters of a level
        self._of_clip = [
            _signed(_lasting(some, len(some) // 6)),
            _signed(mean),
            _signed(np.zeros_like(some[0]) if shared is None else shared),
            cv2.LUT(np.ptp(evenly(frames, _CLIP_FRAMES), axis=0), _ROOT),
        ]
        gap = min(2, len(frames) - 1)
        count = min(_MOMENTS, 1 + len(frames) // 6)
        firsts = ((np.arange(count) + 0.5) * (len(frames) - gap) / count).astype(int)
        self._changes = [_unexplained(frames[first], frames[first + gap]) for first in firsts]

    def of_frame(self, number: int) -> Luma:
        """(H, W, PLANES)"""
        own = self._edges[number]
        others = [other for other in (number - 1, number + 1) if 0 <= other < len(self._edges)]
        low = np.minimum(own, self._edges[others].max(axis=0))
        high = np.maximum(own, self._edges[others].min(axis=0))
        held = _beyond_zero(low, high)  # the detail that the frame before or after has, too
        change = self._changes[number * len(self._changes) // len(self._frames)]
        return _interleaved([self._frames[number], _signed(own), _signed(held), *self._of_clip, change])


def most_different(frames: Luma) -> Luma:
    """Some frames of which no two are similar, so that a long static shot has one vote."""
    thumbs = np.stack([cv2.resize(frame[::4, ::4], (16, 16), interpolation=cv2.INTER_AREA) for frame in frames])
    flat = thumbs.reshape(len(frames), -1).astype(np.float32)
    distance = np.where(flat.std(axis=1) > _BLANK, np.inf, 0)
    chosen: list[int] = []
    while not chosen or (len(chosen) < _SOURCE_FRAMES and distance.max() > _SIMILAR):
        chosen.append(int(distance.argmax()))
        distance = np.minimum(distance, np.abs(flat - flat[chosen[-1]]).mean(axis=1))
    return frames[sorted(chosen)]


def shared_edges(different: Luma) -> Edges | None:
    """The detail that most of a source's `most_different` frames have. It shows a logo even where nothing moves."""
    if len(different) < _FEWEST_SOURCE_FRAMES:
        return None
    return _lasting(_edges(different), (len(different) - 3) // 3)  # title cards and credits have no logo


def _interleaved(planes: list[Luma]) -> Luma:
    """(H, W, 8). OpenCV merges up to four channels with SIMD, and more byte by byte."""
    halves = [cv2.merge(half).view(np.int32) for half in (planes[:4], planes[4:])]
    whole: Luma = cv2.merge(halves).view(np.uint8)
    return whole


def _edges(frames: Luma) -> Edges:
    """Signed fine detail. It keeps its sign under a translucent mark, whatever is behind."""
    return np.stack([cv2.subtract(frame, cv2.blur(frame, (5, 5)), dtype=cv2.CV_16S) for frame in frames])


def _lasting(edges: Edges, exceptions: int) -> Edges:
    """(H, W) the detail that all frames but `exceptions` have with the same sign."""
    lowest = [np.full_like(edges[0], 255)] * (exceptions + 1)
    highest = [-lowest[0]] * (exceptions + 1)
    for frame in edges:  # a partial insertion sort; np.partition along this axis is many times slower
        low = high = frame
        for rank in range(exceptions + 1):
            lowest[rank], low = np.minimum(lowest[rank], low), np.maximum(lowest[rank], low)
            highest[rank], high = np.maximum(highest[rank], high), np.minimum(highest[rank], high)
    return _beyond_zero(lowest[-1], highest[-1])


def _beyond_zero(low: Edges, high: Edges) -> Edges:
    zero = np.zeros_like(low)
    detail: Edges = np.maximum(low, zero) + np.minimum(high, zero)
    return detail


def _signed(edges: np.ndarray) -> Luma:
    plane: Luma = cv2.LUT(cv2.add(edges, 128, dtype=cv2.CV_8U), _SIGNED_ROOT)
    return plane


def _unexplained(first: Luma, second: Luma) -> Luma:
    """The change that no move, turn, zoom or flash of the whole image explains."""
    before, after = cv2.pyrDown(first), cv2.pyrDown(second)
    (mean, deviation), (mean_after, deviation_after) = cv2.meanStdDev(before), cv2.meanStdDev(after)
    gain = (deviation_after.item() + 1) / (deviation.item() + 1)
    before = cv2.addWeighted(before, gain, before, 0, mean_after.item() - gain * mean.item())
    before = aligned(before, after, agreement=SCENE_AGREEMENT)
    plane: Luma = cv2.resize(cv2.LUT(cv2.absdiff(before, after), _ROOT), first.shape[::-1])
    return plane
