"""A concept that is a question to a vision-language model."""

from collections.abc import Sequence
from typing import Any

import pyarrow as pa

from curation.scorers.base import BuiltIn
from curation.scoring.column import Column, Words
from curation.scoring.scorer import KEY_FRAMES, ClipInput, Context

ROLE = "concepts."
"""Before a concept's name, the role of the captioner whose prompt is its question."""
FRAMES = 3


def prompt_for(question: str) -> str:
    return f"{question.strip()} Answer yes or no."


class Question(BuiltIn):
    """Declares the column. In a job the scorer of captions fills it in, from the same reading of a clip."""

    stage = "captions"
    gpu_memory_gb = 2.0
    expensive = True
    frames = KEY_FRAMES

    def __init__(self, name: str, question: str) -> None:
        self.columns = (concept_column(name, question, ROLE + name),)

    def setup(self, context: Context) -> None:
        (self._model,) = context.models.values()

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return list(self._model.probability_of_yes([list(clip.frames) for clip in clips]))


# ----------------------------------------------------------------------------------------------------------------------
# The score column of a concept.

_DOC = "probability of the concept"


def concept_column(name: str, description: str | None, role: str | None = None) -> Column:
    """Return the column. `description` is the concept's text or question, and `role` that of the model that answers."""
    doc = f"{_DOC} “{description}”" if description else f"{_DOC} that its examples show"
    words = Words(name, low=f"not {name}", high=f"shows {name}")
    column = Column(name, unit="probability", doc=doc, role=role, words=words).storing_words()
    return column.recording_crop() if role else column.needing(("embedding",))


def is_concept(field: pa.Field) -> bool:
    """Whether a stored field holds the values of a concept."""
    return bool((field.metadata or {}).get(b"doc", b"").startswith(_DOC.encode()))
