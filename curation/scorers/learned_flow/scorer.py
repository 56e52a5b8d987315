"""How much moves in a clip, from learned optical flow at 2 fps."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from curation.scorers.base import BuiltIn
from curation.scorers.motion.scorer import FLOW_UNIT
from curation.scoring.column import Column, Words
from curation.scoring.scorer import SMALL_FRAMES, ClipInput, Context


class LearnedFlow(BuiltIn):
    stage = "flow"
    frames = SMALL_FRAMES
    gpu_memory_gb = 3.0
    expensive = True
    columns = (
        Column(
            "motion.flow",
            "number",
            FLOW_UNIT,
            "mean magnitude of learned optical flow",
            "high",
            role="flow",
            words=Words(
                "motion (learned flow)",
                "too little motion",
                "too much motion",
                about="how much the image moves, by a network; 0 is a still image",
            ),
        ),
    )

    def setup(self, context: Context) -> None:
        self._flow = context.models["flow"]
        self.frames = replace(SMALL_FRAMES, short_side=max(SMALL_FRAMES.short_side, self._flow.frame_short_side_px))

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return list(self._flow.magnitudes([(clip.frames, clip.times) for clip in clips]))
