"""Frames of a finished clip, decoded from its own mp4: what a model on another machine than the cuts needs.

A clip's bytes travel anyway and are some hundred times smaller than its frames, so a GPU stage decodes them again
instead of being sent raw frames. Times, rotation and pixel shape are handled as in the source (frames.py).
"""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotDecode, writing_scratch
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo
from curation.video.luma import ClipLuma, collecting
from curation.video.probe import probe


@contextmanager
def probed(data: bytes | memoryview) -> Iterator[VideoInfo]:
    """The clip as a file that can be decoded inside the block. Raises CannotDecode."""
    with tempfile.TemporaryDirectory(prefix="clipmill-") as folder:
        path = Path(folder) / "clip.mp4"
        with writing_scratch(path):
            path.write_bytes(data)
        yield probe(path, stored=True)


def sample_luma(
    data: bytes | memoryview, numbers: NDArray[np.int64] | None = None
) -> tuple[NDArray[np.uint8], NDArray[np.uint8]]:
    """`ClipLuma.frames` of a clip, or of only its frames with these numbers. Raises CannotDecode."""
    return decoded_luma(data, numbers).frames()


def decoded_luma(data: bytes | memoryview, numbers: NDArray[np.int64] | None = None) -> ClipLuma:
    """Decode the luma frames of a clip, or only those with these numbers. Raises CannotDecode."""
    with probed(data) as info:
        frames = FilmFrames(info)
        shown = np.arange(info.frames) if numbers is None else np.minimum(numbers, info.frames - 1)
        luma = ClipLuma(info, shown, frames.grid(2.0) if numbers is None else info.pts[shown])
        with collecting(frames, [luma]):
            frames.prefetch(info.pts[:0], [], None)
    return luma


def sample_clip(
    data: bytes | memoryview, rate_fps: float | None, short_side_px: int, *, threads: int = 1
) -> tuple[NDArray[np.uint8], NDArray[np.float64]]:
    """Frames at a rate, (N, H, W, 3) RGB upright with at most this short side, and their times in seconds (N,).

    Without a rate: the first, middle and last frame.

    Raises:
        CannotDecode: the bytes are not a film, or no frame of it can be decoded.
    """
    with probed(data) as info:
        frames = FilmFrames(info, small_short_side_px=short_side_px, threads=threads)
        used, pictures = frames.small(_wanted_pts(frames, rate_fps))
    if len(pictures) == 0:
        raise CannotDecode("no_frames", "no frame of the clip can be decoded")
    used, first = np.unique(used, return_index=True)
    return pictures[first], (used - info.pts[0]) * float(info.time_base)


def sample_part(
    data: bytes | memoryview,
    rate_fps: float | None,
    short_side_px: int,
    cut: Callable[[np.ndarray, tuple[int, int]], np.ndarray],
    *,
    span: slice | None = None,
    threads: int = 1,
) -> tuple[NDArray[np.uint8], NDArray[np.float64]]:
    """`sample_clip` of a part of the frame. It is cut out at full size, so `short_side_px` is that of the part.

    Args:
        cut: gives the part of an upright frame, from the frame and its (width, height).
        span: the numbers of the frames to sample from; None for all.
    """
    with probed(data) as info:
        frames = FilmFrames(info, threads=threads)
        wanted = _wanted_pts(frames, rate_fps, span).tolist()
        if rate_fps is None:  # few enough to hold at full size, and this pass skips what they do not need
            frames.prefetch(info.pts[:0], wanted, None)
        parts = {pts: reduced(cut(image, info.display_size), short_side_px) for pts, image in frames.full(wanted)}
    if not parts:
        raise CannotDecode("no_frames", "no frame of the clip can be decoded")
    return np.stack(list(parts.values())), (np.array(list(parts)) - info.pts[0]) * float(info.time_base)


def reduced(image: NDArray[np.uint8], short_side_px: int) -> NDArray[np.uint8]:
    """An image with at most this short side."""
    scale = short_side_px / min(image.shape[:2])
    if scale >= 1:
        return np.ascontiguousarray(image)
    size = round(image.shape[1] * scale), round(image.shape[0] * scale)
    return cv2.resize(image, size, interpolation=cv2.INTER_AREA)


def _wanted_pts(frames: FilmFrames, rate_fps: float | None, span: slice | None = None) -> np.ndarray:
    pts = frames.info.pts[span] if span else frames.info.pts
    if not len(pts):
        return pts
    if rate_fps is None:
        return np.unique(pts[[0, (len(pts) - 1) // 2, -1]])
    return frames.grid(rate_fps, int(pts[0]), int(pts[-1]) + 1) if span else frames.grid(rate_fps)
