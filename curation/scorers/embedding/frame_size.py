"""The smallest frame that the embedding models take."""

import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotScore

MIN_SIDE_PX = 32


def check_size(frame: NDArray[np.uint8]) -> None:
    """Raise CannotScore with the reason `too_small` if the frame is too small to embed."""
    height, width = frame.shape[:2]
    if min(height, width) < MIN_SIDE_PX:
        raise CannotScore("too_small", f"{width}x{height} px: the image encoder needs {MIN_SIDE_PX} px a side")
