"""Black frames and frozen frames."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from curation.errors import CannotScore
from curation.scorers.base import Inspection
from curation.scoring.column import Column, Words
from curation.scoring.scorer import SMALL_FRAMES, ClipInput
from curation.weights.retired import OF_CLIP


class Flaws(Inspection):
    frames = replace(SMALL_FRAMES, whole=True)
    columns = (
        Column(
            "black",
            "number",
            "fraction of the time",
            "black frames at 2 fps",
            "low",
            words=Words("black frames", high="black frames"),
        ),
        Column(
            "frozen",
            "number",
            "fraction of the time",
            "pairs of frames 0.5 s apart without any change",
            "low",
            words=Words("frozen frames", high="frozen frames"),
        ),
    )

    def model(self, column: Column) -> str:
        from curation.scorers.flaws.measures import NAME

        return NAME + OF_CLIP

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> Any:
        from curation.scorers.flaws.measures import as_grey, black_fraction, frozen_fraction

        grey, shown_s = as_grey(clip.frames), np.diff(clip.times, append=clip.row["duration_s"])
        too_short = CannotScore("too_short", "a frozen image shows between two frames")
        frozen = frozen_fraction(grey, shown_s) if len(grey) > 1 else too_short
        return {"black": black_fraction(grey, shown_s), "frozen": frozen}
