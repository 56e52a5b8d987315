"""How players turn and mirror a decoded frame, by its display matrix."""

from typing import Any

import numpy as np
from av.video.frame import VideoFrame


def quarter_turns(frame: VideoFrame) -> int:
    """Return 0 to 3, counter-clockwise."""
    try:
        return round(frame.rotation / 90) % 4
    except ValueError:  # a matrix of zeros has no angle, and players ignore it
        return 0


def is_mirrored(frame: VideoFrame) -> bool:
    matrix: Any = frame.side_data.get("DISPLAYMATRIX")
    if matrix is None:
        return False
    a, b, _, c, d = (float(each) for each in np.frombuffer(bytes(matrix), dtype=np.int32)[:5])
    return a * d < b * c
