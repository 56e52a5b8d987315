"""Black frames and frozen frames."""

from collections.abc import Sequence
from typing import Any

import numpy as np

from curation.scoring.built_in import SOURCE, BuiltIn
from curation.scoring.column import Column
from curation.scoring.scorer import SMALL_FRAMES, ClipInput


class Flaws(BuiltIn):
    stage = SOURCE
    frames = SMALL_FRAMES
    columns = (
        Column("black", "number", "fraction of the time", "black frames at 2 fps", "low"),
        Column("frozen", "number", "fraction of the time", "pairs of frames 0.5 s apart without any change", "low"),
    )

    def model(self, column: Column) -> str:
        from curation.scorers.flaws.measures import NAME

        return NAME

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        from curation.scorers.flaws.measures import flaw_columns

        return [flaw_columns(clip.frames, np.diff(clip.times, append=clip.row["duration_s"])) for clip in clips]
