"""The camera's path from frames at 2 fps, on which the network is trained."""

import numpy as np

from curation.scorers.motion.coarse_flow import check_frames, grey_frames
from curation.scorers.motion.path import CameraPath, camera_path

SHORT_SIDE_PX = 128


def path_at_2_fps(frames: np.ndarray, times_s: np.ndarray) -> CameraPath:
    """Estimate the path without the frames between these. Takes and raises what `CoarseMotion.score` does."""
    check_frames(frames, times_s)
    return camera_path(np.stack(grey_frames(frames, SHORT_SIDE_PX)), times_s)
