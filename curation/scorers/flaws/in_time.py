"""Flaws in time, which would train a model on wrong motion: frames that are shown again, and flicker."""

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from curation.scorers.flaws.ranges import Flaw, runs_of

_FADING_FLICKER = 0.3  # of the threshold: motion hides flicker in part, so beside certain flicker, less counts too


class TimeFlaws(NamedTuple):
    """The frames to trim off a clip, and its scores as it is."""

    flawed: list[Flaw]
    replayed: float
    flicker: float


def time_flaws(run: NDArray[np.uint8], rate_fps: float) -> TimeFlaws:
    """Find the replayed and flickering frames among a clip's consecutive frames."""
    from curation.scorers.flaws.flicker import MAX_FLICKER, flicker
    from curation.scorers.flaws.replays import replays

    swings = flicker(run, rate_fps)
    suspect = runs_of(swings > _FADING_FLICKER * MAX_FLICKER)
    flickering = [Flaw(each, "flicker") for each in suspect if swings[each.start : each.stop].max() > MAX_FLICKER]
    # Regular flicker over a calm scene repeats its frames too, which is no second flaw.
    lit = {frame for flaw in flickering for frame in flaw.frames}
    replayed = [flaw for flaw in replays(run, rate_fps) if not lit.issuperset(flaw.frames)]
    frames = {frame for flaw in replayed for frame in flaw.frames}
    return TimeFlaws([*replayed, *flickering], len(frames) / len(run), float(swings.max()))
