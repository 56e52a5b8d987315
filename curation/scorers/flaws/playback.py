"""The scores of flaws in time."""

from collections.abc import Sequence
from typing import Any

from curation.clips.clean_range import clean_range
from curation.errors import CannotScore
from curation.scorers.base import Inspection
from curation.scoring.column import Column, Words
from curation.scoring.scorer import ClipInput
from curation.weights.retired import OF_CLIP


class Playback(Inspection):
    needs = ("picture_area", "crop_area")
    columns = (
        Column(
            "replayed",
            "number",
            "fraction of the frames",
            "frames that are shown again: a freeze frame, a boomerang or a loop",
            "low",
            words=Words("replayed frames", high="replayed frames"),
        ),
        Column(
            "flicker",
            doc="flickering brightness or rolling bands of light, 0 to 1",
            better="low",
            words=Words("flicker", high="flicker"),
        ),
        Column(
            "end_change",
            "number",
            "ratio",
            "how much faster the first or last half second changes than the interior",
            "low",
            words=Words("change at the ends", high="transition at an end"),
        ),
    )

    def model(self, column: Column) -> str:
        return super().model(column) + OF_CLIP

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> dict[str, Any]:
        from curation.scorers.flaws.ends import end_change
        from curation.scorers.frames import scene_of, time_flaws_of

        found, scene = time_flaws_of(clip, clean_range(clip.row)), scene_of(clip, clip.row)
        values = {"replayed": round(found.replayed, 4), "flicker": round(found.flicker, 3)}
        if not clip.decoded.has_whole_run:
            return values | {"end_change": CannotScore("too_long", "only the middle of a very long clip is examined")}
        return values | {"end_change": round(end_change(scene.run, scene.rate_fps), 2)}
