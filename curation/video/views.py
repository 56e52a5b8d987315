"""The reduced copies of a decoded frame that scorers look at. All are upright, and the gray ones have full range.

    run      of every frame: gray, with about 128x72 pixels
    sampled  at 2 fps: gray, with about 512x288 pixels whatever the video's size
    lines    at 2 fps: some rows and columns at full resolution
    small    at 2 fps: RGB, with a short side of 128 pixels
    preview  at 1 fps: a JPEG for the thumbnail

A view depends on nothing but its frame, so it does not matter whether that was decoded from a clip or from its source.
"""

import math
from collections.abc import Collection, Mapping
from typing import Any

import cv2
import numpy as np
from av.video.frame import VideoFrame
from numpy.typing import NDArray

from curation.video.color import gray_levels
from curation.video.frames import FilmFrames, Observer, fitted, jpeg, turned
from curation.video.info import VideoInfo
from curation.video.raw_frames import eight_bits, stored_planes

Views = dict[str, dict[int, Any]]
"""By name and frame number."""

SAMPLED_FPS = 2.0
SMALL_PX = 128  # twice what Farneback looks at, and what DIS looks at
THUMBNAIL_PX = 180
_EARLY_S = 0.016  # half a frame at 30 fps, but no time at which a frame is likely to start
_DETAIL_PX = 512 * 288  # the text detector finds letters of 3 % of the height; at 384x216 it misses them
_LINES = 24
_FULL_RANGE = np.clip((np.arange(256) - 16) * 255 / 219, 0, 255).round().astype(np.uint8)


def on_grid(edges_s: NDArray[np.float64], fps: float) -> list[int]:
    """Return the frames between these edges that are shown at a multiple of 1 / fps seconds."""
    ticks_before = np.ceil((edges_s - _EARLY_S) * fps)
    return list(np.flatnonzero(np.diff(ticks_before)).tolist())


def usual_views(edges_s: NDArray[np.float64]) -> dict[str, Collection[int]]:
    """Return which frames have each view. `edges_s`: when each starts in the source video, and the last one ends."""
    grid = set(on_grid(edges_s, SAMPLED_FPS))
    wanted: dict[str, Collection[int]] = dict.fromkeys(("sampled", "lines", "small"), grid)
    return wanted | {"run": range(len(edges_s) - 1), "preview": set(on_grid(edges_s, 1))}


def keeping(video: FilmFrames, wanted: Mapping[str, Collection[int]], into: Views) -> Observer:
    """Return an observer that makes these views of these frames."""
    info, (width, height) = video.info, detail_size(video.info)
    makers = {
        "run": lambda frame: luma(frame, info, (width // 4, height // 4)),
        "sampled": lambda frame: luma(frame, info, (width, height)),
        "lines": lambda frame: lines(frame, info),
        "small": lambda frame: video.shrunk(frame, fitted(info.display_size, SMALL_PX)),
        "preview": lambda frame: jpeg(video.shrunk(frame, fitted(info.display_size, THUMBNAIL_PX))),
    }

    def see(number: int, frame: VideoFrame) -> None:
        for name, numbers in wanted.items():
            if number in numbers and number not in into.setdefault(name, {}):
                into[name][number] = makers[name](frame)

    return see


def detail_size(info: VideoInfo) -> tuple[int, int]:
    """The same area for every video, so that thresholds hold for all; in the text detector's steps of 32."""
    aspect = min(max(info.display_size[0] / info.display_size[1], 1 / 6), 6)
    height = math.sqrt(_DETAIL_PX / aspect)
    return 32 * round(height * aspect / 32), 32 * round(height / 32)


def luma(frame: VideoFrame, info: VideoInfo, size: tuple[int, int]) -> NDArray[np.uint8]:
    """Return the frame at `size` (width, height)."""
    width, height = size[::-1] if info.rotation in (90, 270) else size
    stored = stored_planes(frame)
    if stored is None:
        return turned(frame.to_ndarray(format="gray", width=width, height=height, interpolation="AREA"), info)
    plane = stored[0][0]
    if plane.shape[1] > 2 * width:  # 16 samples a pixel: the cost does not grow with the resolution
        plane = cv2.resize(plane, (2 * width, 2 * height))
    plane = eight_bits(cv2.resize(plane, (width, height)), stored[1])
    full = int(frame.color_range) == 2 or frame.format.name.startswith("yuvj")
    plane = plane if full else cv2.LUT(plane, _FULL_RANGE)
    levels = gray_levels(int(frame.color_trc))
    return turned(plane if levels is None else cv2.LUT(plane, levels), info)


def lines(frame: VideoFrame, info: VideoInfo) -> tuple[NDArray[np.uint8], NDArray[np.uint8]]:
    """Return evenly spaced rows (few, W) and columns (H, few) of the frame, at full resolution and as stored."""
    stored = stored_planes(frame)
    if stored is None or (frame.width, frame.height) != (info.width, info.height):
        stored = [frame.to_ndarray(format="gray", width=info.width, height=info.height)], 0
    (plane, *_), extra_bits = stored
    upright = np.rot90(plane[::-1] if info.flipped else plane, -info.rotation // 90)  # `turned` would copy it all
    rows, columns = ((2 * np.arange(_LINES) + 1) * side // (2 * _LINES) for side in upright.shape)
    return eight_bits(upright[rows], extra_bits), eight_bits(upright[:, columns], extra_bits)
