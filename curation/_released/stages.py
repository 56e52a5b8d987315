"""The protocol that scoring had before `Scorer`.

stage.apply(clips: Sequence[FinishedClip]) -> None      fills columns in, in place
stage.models: {column: model} of what it fills in
run(stage, clips)                                       how a worker calls it
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotScore
from curation.scorers.text.finder import answers_by_clip
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.runner import each_on_failure


class Stage(Protocol):
    """One or more models that fit one worker."""

    @property
    def models(self) -> Mapping[str, str]:
        """The columns that it fills in, and what measures each."""
        ...

    def apply(self, clips: Sequence[FinishedClip]) -> None:
        """Fill in value or error, and the model's name, of each column of each clip."""
        ...


def run(stage: Stage, clips: Sequence[FinishedClip]) -> None:
    """`stage.apply` to the clips that no gate has stopped; an exception becomes the reason of the clip that caused it.

    The batch is tried whole, then clip by clip, so that the others get their values.
    """

    def fail(clip: FinishedClip, reason: str) -> None:
        for column, model in stage.models.items():
            clip.row |= {f"{column}_model": model, f"{column}_error": reason}

    if waiting := [clip for clip in clips if clip.row.get("gate") is None]:
        each_on_failure(stage.apply, waiting, fail)


def per_clip(
    model: Callable[[Sequence[NDArray[np.uint8]]], Sequence[Any]], clips: Sequence[FinishedClip]
) -> dict[int, Any]:
    """Per clip, the model's answers for its first, middle and last frame, or the reason (str) why there are none.

    Clips share calls where they can.
    """
    answers = answers_by_clip(model, [clip.frames for clip in clips])
    return {index: each.reason if isinstance(each, CannotScore) else each for index, each in enumerate(answers)}
