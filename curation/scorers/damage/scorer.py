"""Real resolution, blocking, blended frames and flat color, measured inside the bars."""

from collections.abc import Sequence
from dataclasses import replace
from statistics import fmean
from typing import Any

import numpy as np

from curation.errors import CannotScore
from curation.scorers.base import Inspection
from curation.scoring.column import Column, Words
from curation.scoring.scorer import SMALL_FRAMES, ClipInput
from curation.weights.retired import OF_CLIP

_FRAMES = 8
_COLOR_STEP_PX = 4
_SHORTEST_PX = 12
_SLIGHT_DAMAGE = 0.4  # so little shows no certain grid, but still tells the worse of two copies
_MARGIN = 0.01  # of a line, where the edge of a bar may remain


class Damage(Inspection):
    frames = replace(SMALL_FRAMES, whole=True)
    columns = (
        Column(
            "fine_detail",
            doc="amount of fine detail at any resolution; picks the better of two copies",
            better="high",
            words=Words("detail", low="little detail"),
        ),
        Column(
            "real_scale",
            unit="fraction of the side",
            doc="resolution that the image really has",
            better="high",
            words=Words("real scale", low="little real detail"),
        ),
        Column(
            "block_damage",
            unit="probability",
            doc="the image has dissolved into compression blocks",
            better="low",
            words=Words("blocking", high="compression blocks"),
        ),
        Column(
            "blended_frames",
            doc="regular double images, 0 to 1",
            better="low",
            words=Words("blended frames", high="blended frames"),
        ),
        Column(
            "flat_color",
            doc="lack of contrast and color, 0 to 1",
            better="low",
            words=Words("flat color", high="flat color"),
        ),
    )

    def model(self, column: Column) -> str:
        return ("block_damage@2" if column.name == "block_damage" else super().model(column)) + OF_CLIP

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> dict[str, float]:
        from curation.scorers.damage import _measures as measures
        from curation.scorers.frames import without_bars
        from curation.scorers.overlays.bars import evenly

        rows, columns = evenly(clip.decoded.rows, _FRAMES), evenly(clip.decoded.columns, _FRAMES)
        both = _as_lines(without_bars(clip, rows)), _as_lines(without_bars(clip, columns).mT)
        if any(not len(lines) or lines.shape[1] < _SHORTEST_PX for lines in both):
            raise CannotScore("too_small", "the image is hardly larger than a codec's block")
        planes = without_bars(clip, np.moveaxis(evenly(clip.frames, _FRAMES), -1, 0))
        values = {
            "fine_detail": fmean(map(measures.fine_detail, both)),
            "real_scale": fmean(map(measures.real_scale, both)),
            "block_damage": measures.block_damage(*both),
            "blended_frames": measures.blended_frames(without_bars(clip, clip.decoded.run)),
            "flat_color": measures.flat_color(planes[..., ::_COLOR_STEP_PX, ::_COLOR_STEP_PX].copy()),
        }
        certainty = min(map(measures.grid_certainty, both))
        values["block_damage"] = min(values["block_damage"], max(certainty, _SLIGHT_DAMAGE))
        return {name: round(value, 3) for name, value in values.items()}


def _as_lines(frames: np.ndarray) -> np.ndarray:
    length = frames.shape[-1]
    margin = round(_MARGIN * length)
    return np.concatenate(frames[..., margin : length - margin], dtype=np.float32)
