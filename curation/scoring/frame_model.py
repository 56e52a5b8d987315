"""Scorers whose model looks at the first, middle and last frame, each by itself."""

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from curation.scoring.built_in import BuiltIn
from curation.scoring.scorer import KEY_FRAMES, ClipInput, Context


class FrameModel(BuiltIn):
    """One `per_frame` column, from the method `score(frames)` of its role's model."""

    stage = "images"
    frames = KEY_FRAMES

    def setup(self, context: Context) -> None:
        (self._model,) = context.models.values()

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return in_one_call(self._model.score, clips)


def in_one_call(model: Callable[[list[np.ndarray]], np.ndarray], clips: Sequence[ClipInput]) -> list[np.ndarray]:
    """A model's results for the frames of each clip."""
    results = model([frame for clip in clips for frame in clip.frames])
    return np.split(results, np.cumsum([len(clip.frames) for clip in clips])[:-1])
