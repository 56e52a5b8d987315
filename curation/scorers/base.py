"""Defaults that several built-in scorers share."""

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from curation.scoring.prefetch import PreparesInput
from curation.scoring.scorer import INSPECT, KEY_FRAMES, ClipInput, Context, Scorer


class BuiltIn(Scorer, PreparesInput):
    """A scorer that takes many clips at once, in the actor's own process."""

    batch = 64
    timeout_s = None


class Inspection(BuiltIn):
    """A scorer of the stage `inspect`. It reads `ClipInput.decoded`, whose one decode the stage's scorers share."""

    stage = INSPECT
    needs_luma = True


class FrameModel(BuiltIn):
    """One `per_frame` column, from `score(frames)` of its role's model, for the first, middle and last frame."""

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
