"""Motion score by Dense Inverse Search (Kroeger et al. 2016), OpenCV's: the flow of the profiles for a CPU.

It has no weights, and runs on the frames that travel with a clip. The aggregation is that of `coarse_flow`.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotScore
from curation.scorers.motion.coarse_flow import CoarseMotion, mean_flow_magnitude
from curation.scoring.scorer import SMALL_FRAMES


class DisMotion(CoarseMotion):
    """Takes the arguments of every flow model, though it has no weights and runs on the CPU, a pair at a time."""

    name = "dis"
    frame_short_side_px = SMALL_FRAMES.short_side

    def __init__(self, *, weights: Sequence[Path] = (), device: str = "cpu", batch: int = 1) -> None:
        super().__init__(flow_short_side_px=self.frame_short_side_px, flow=dis)

    def magnitudes(self, clips: Sequence[tuple[NDArray[np.uint8], NDArray[Any]]]) -> list[float | CannotScore]:
        """The score of each clip, given as frames and their times, or why it has none."""
        scores: list[float | CannotScore] = []
        for frames, times_s in clips:
            try:
                fields, gaps_s, _ = self._fields([(frames, times_s)])[0]
                scores.append(mean_flow_magnitude(fields, gaps_s))
            except CannotScore as error:
                scores.append(error)
        return scores


def dis(before: NDArray[np.uint8], after: NDArray[np.uint8]) -> NDArray[np.float32]:
    """(H, W, 2) flow between two grey frames in px."""
    search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM)
    search.setFinestScale(0)  # the preset stops at half the size, which suits larger frames than these
    unknown: Any = None
    flow: Any = search.calc(np.ascontiguousarray(before), np.ascontiguousarray(after), unknown)
    return np.asarray(flow, np.float32)
