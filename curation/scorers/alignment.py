"""Undoes the move, turn and zoom of the whole image between two frames."""

import cv2
import numpy as np
from numpy.typing import NDArray

_FEWEST_CORNERS = 4
_MOST_ZOOM = 0.3  # a wild fit would compare nothing


def aligned(
    before: NDArray[np.uint8], after: NDArray[np.uint8], *, agreement: float, mask: NDArray[np.uint8] | None = None
) -> NDArray[np.uint8]:
    """`before` warped onto `after`, which fills the border. Unchanged if no warp fits.

    Args:
        agreement: the fraction of the tracked corners that a warp must exceed.
        mask: 0 where no corner is tracked.
    """
    corners = cv2.goodFeaturesToTrack(before, 40, 0.02, 12, mask=mask)
    if corners is None or len(corners) < _FEWEST_CORNERS:
        return before
    tracked = cv2.calcOpticalFlowPyrLK(before, after, corners, None, winSize=(15, 15))[0]
    warp, agree = cv2.estimateAffinePartial2D(corners, tracked, ransacReprojThreshold=0.5, maxIters=50)
    if warp is not None and agree.mean() > agreement and abs(warp[0, 0] - 1) < _MOST_ZOOM:
        before = cv2.warpAffine(before, warp, before.shape[::-1], after.copy(), borderMode=cv2.BORDER_TRANSPARENT)
    return before
