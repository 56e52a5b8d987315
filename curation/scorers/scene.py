"""The part of a clip that has no bars, overlays or flawed ends. The scores of quality and of the camera measure it."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotScore
from curation.scorers.flaws.stillness import snow_fraction, still_fraction
from curation.scorers.motion.path import CameraPath, camera_path
from curation.scorers.overlays.bars import Box, Luma
from curation.video import repeats


@dataclass(eq=False, repr=False)
class Scene:
    """`sampled` and `run` are parts of those of `ClipFrames`, and `times_s` says when each frame of `run` starts.

    `overlays` are the possible ones that the crop has left in `sampled`.
    """

    sampled: Luma
    run: Luma
    times_s: NDArray[np.float64]
    rate_fps: float
    overlays: Sequence[Box] = ()

    @cached_property
    def changes(self) -> repeats.Changes:
        """How much each frame of `run` differs from the one before."""
        return repeats.frame_changes(self.run)

    @cached_property
    def repeated(self) -> NDArray[np.bool_]:
        """Which frames of `run` are regular repeats."""
        return repeats.find_repeats(self.changes, self.rate_fps)

    @cached_property
    def stillness(self) -> float:
        """The fraction of the time in which only a still image or noise shows. Raises CannotScore: `too_short`."""
        if min(len(self.sampled), len(self.run)) < 2:
            raise CannotScore("too_short", "motion shows between two frames")
        return max(still_fraction(self.sampled, self.overlays), snow_fraction(self.run))

    @cached_property
    def camera_path(self) -> CameraPath:
        """The camera's path through `run`. Raises CannotScore: `too_short`."""
        if len(self.run) < 2:
            raise CannotScore("too_short", "motion shows between two frames")
        return camera_path(self.run[~self.repeated], self.times_s[~self.repeated])
