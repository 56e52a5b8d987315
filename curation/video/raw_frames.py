"""A decoded frame's planes, and FFmpeg's filters for it."""

from fractions import Fraction

import av
import cv2
import numpy as np
from av.filter import Graph
from av.video.frame import VideoFrame
from av.video.plane import VideoPlane

# ----------------------------------------------------------------------------------------------------------------------
# The planes of a decoded frame as arrays: luma and the two of chroma.

_PLANAR = {f"yuv{j}{layout}p": 0 for j in ("", "j") for layout in (420, 422, 444)}
_PLANAR |= {f"yuv{layout}p{bits}le": bits - 8 for layout in (420, 422, 444) for bits in (10, 12)}


def stored_planes(frame: VideoFrame) -> tuple[list[np.ndarray], int] | None:
    """Y, Cb and Cr as stored, without copying, and how many bits more than 8 they have; None for other formats."""
    shift = _PLANAR.get(frame.format.name)
    return None if shift is None else ([_plane(plane, shift > 0) for plane in frame.planes[:3]], shift)


def eight_bits(plane: np.ndarray, shift: int) -> np.ndarray:
    """A plane with `shift` bits too many as uint8."""
    return plane if shift == 0 else cv2.convertScaleAbs(plane, alpha=1 / (1 << shift))


def shrunk(plane: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """A plane at `size` (width, height): halved as long as it is twice too large (vectorised, exact means)."""
    height, width = plane.shape
    while width >= 2 * size[0] and height >= 2 * size[1]:
        width, height = width // 2, height // 2
        plane = cv2.resize(plane[: 2 * height, : 2 * width], (width, height), interpolation=cv2.INTER_AREA)
    return plane if (width, height) == size else cv2.resize(plane, size, interpolation=cv2.INTER_AREA)


def row_bytes(plane: VideoPlane) -> np.ndarray:
    """Return the plane's bytes without copying, as rows that may be padded."""
    data = np.frombuffer(plane, np.uint8)  # type: ignore[call-overload]
    stride = abs(plane.line_size)
    last_row = len(data) - stride * (plane.height - 1)  # after a crop on the left, memory ends before its padding does
    return np.ndarray((plane.height, last_row), np.uint8, data, strides=(stride, 1))


def _plane(plane: VideoPlane, wide: bool) -> np.ndarray:
    sample = np.dtype(np.uint16 if wide else np.uint8)
    return row_bytes(plane)[:, : plane.width * sample.itemsize].view(sample)


# ----------------------------------------------------------------------------------------------------------------------
# FFmpeg's filters, for frames.


class Filter:
    """One of ffmpeg's filters, for frames that are like the first."""

    def __init__(self, like: VideoFrame, name: str, options: str = "", size: tuple[int, int] | None = None) -> None:
        """`size`: the frames' width and height, if they are not those of `like`."""
        self._graph = Graph()
        width, height = size or (like.width, like.height)
        source = self._graph.add_buffer(
            width=width, height=height, format=like.format, time_base=like.time_base or Fraction(1)
        )
        chosen = self._graph.add(name, options)
        source.link_to(chosen)
        chosen.link_to(self._graph.add("buffersink"))
        self._graph.configure()

    def push(self, frame: VideoFrame | None) -> list[VideoFrame]:
        """What comes out when a frame goes in; None is the end."""
        self._graph.push(frame)
        out: list[VideoFrame] = []
        try:
            while isinstance(made := self._graph.pull(), VideoFrame):
                out.append(made)
        except av.error.BlockingIOError, av.error.EOFError:
            pass
        return out
