"""Flaws in time, which would train a model on wrong motion: frames that are shown again, and flicker."""

import hashlib
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from curation.scorers.base import BuiltIn
from curation.scorers.flaws.ranges import Flaw, runs_of
from curation.scoring.column import Column, Words
from curation.scoring.scorer import SOURCE, ClipInput

_REMEMBERED = 64  # clips
_FADING_FLICKER = 0.3  # of the threshold: motion hides flicker in part, so beside certain flicker, less counts too


class TimeFlaws(NamedTuple):
    """The frames to trim off a clip, and its scores as it is."""

    flawed: list[Flaw]
    replayed: float
    flicker: float


_latest: dict[tuple[bytes, float], TimeFlaws] = {}


def time_flaws(run: NDArray[np.uint8], rate_fps: float) -> TimeFlaws:
    """Measure all luma frames of a clip, once: the repair asks first, and then the scorer."""
    key = hashlib.sha256(np.ascontiguousarray(run).data).digest(), rate_fps
    if (found := _latest.get(key)) is None:
        if len(_latest) >= _REMEMBERED:
            _latest.clear()
        found = _latest[key] = _measured(run, rate_fps)
    return found


def _measured(run: NDArray[np.uint8], rate_fps: float) -> TimeFlaws:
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


class Playback(BuiltIn):
    stage = SOURCE
    needs_luma = True
    needs = ("picture_area", "crop_area")
    columns = (
        Column(
            "replayed",
            "number",
            "fraction of the frames",
            "frames that are shown again: a freeze frame, a boomerang or a loop",
            "low",
            words=Words("replayed frames", high="frozen, reversed or looped"),
        ),
        Column(
            "flicker",
            doc="flickering brightness or rolling bands of light, 0 to 1",
            better="low",
            words=Words("flicker", high="flicker"),
        ),
    )

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> dict[str, float]:
        from curation.scorers.evidence import evidence_of, in_clean_range

        found = time_flaws(evidence_of(clip).inside_bars(in_clean_range(clip).run), clip.row["rate_fps"])
        return {"replayed": round(found.replayed, 4), "flicker": round(found.flicker, 3)}
