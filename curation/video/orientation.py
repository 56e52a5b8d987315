"""How players turn and mirror a decoded frame, by its display matrix."""

from typing import Any

import numpy as np
from av.video.frame import VideoFrame


def display_matrix(frame: VideoFrame) -> tuple[int, ...] | None:
    """Return the 3x3 matrix that a player shows the frame with, row by row, if the video has one."""
    data: Any = frame.side_data.get("DISPLAYMATRIX")
    return None if data is None else tuple(int(each) for each in np.frombuffer(bytes(data), dtype=np.int32))


def quarter_turns(frame: VideoFrame) -> int:
    """Return 0 to 3, counter-clockwise."""
    try:
        return round(frame.rotation / 90) % 4
    except ValueError:  # a matrix of zeros has no angle, and players ignore it
        return 0


def is_mirrored(frame: VideoFrame) -> bool:
    matrix = display_matrix(frame)
    if matrix is None:
        return False
    a, b, _, c, d = matrix[:5]
    return a * d < b * c
