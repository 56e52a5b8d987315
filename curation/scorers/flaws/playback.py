"""The scores of flaws in time."""

from collections.abc import Sequence
from typing import Any

from curation.scorers.base import BuiltIn
from curation.scoring.column import Column, Words
from curation.scoring.scorer import SOURCE, ClipInput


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
        from curation.scorers.frames import frames_of

        found = frames_of(clip).in_clean_range(clip.row).time_flaws
        return {"replayed": round(found.replayed, 4), "flicker": round(found.flicker, 3)}
