"""What `curation.source` offered before the source stage ran scorers."""

from dataclasses import asdict
from typing import Any

import numpy as np

from curation._released.flaws import flaw_columns, no_flaws
from curation.errors import CannotDecode, CannotScore
from curation.scorers.motion.coarse_flow import CoarseMotion
from curation.scorers.motion.scorer import motion_values
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo


def motion_columns(
    motion: CoarseMotion,
    info: VideoInfo,
    frames: FilmFrames,
    grid: np.ndarray,
    end_pts: int,
    broken: CannotDecode | None = None,
) -> tuple[dict[str, Any], tuple[np.ndarray, np.ndarray] | None]:
    """The columns that come from the 2 fps frames of a clip that ends at `end_pts`, and these with their times.

    `broken`: why there are no frames, where that is known.
    """
    columns: dict[str, Any] = {"motion_coarse_model": motion.name, "camera_model": motion.name}
    small: tuple[np.ndarray, np.ndarray] | None = None
    try:
        if broken is not None:
            raise broken
        used, pictures = frames.small(grid)
        small = pictures, (used - info.pts[0]) * float(info.time_base)
        columns |= flaw_columns(pictures, np.diff(used, append=end_pts) * float(info.time_base))
        scored = motion.score(*small)
    except (CannotScore, CannotDecode) as error:
        if small is None:
            columns |= no_flaws(error.reason)
        return columns | {"motion_coarse_error": error.reason, "camera_error": error.reason}, small
    return columns | motion_values(asdict(scored)) | {"camera": scored.camera}, small
