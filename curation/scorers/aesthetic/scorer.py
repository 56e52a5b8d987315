"""How good a frame looks, by a head on its embedding."""

from collections.abc import Sequence
from typing import Any

from curation.errors import CannotScore
from curation.scorers.base import BuiltIn
from curation.scorers.embedding.scorer import embeddings
from curation.scoring.column import Column, Words
from curation.scoring.scorer import ClipInput, Context

_ABOUT = "how good the frames look, 1 to 10; with the profile small, its correlation with people's ratings is only 0.38"
"""The figure is from tests/benchmarks/scores/ratings.py."""


class Aesthetic(BuiltIn):
    stage = "images"
    needs = ("embedding",)
    columns = (
        Column(
            "aesthetic",
            "per_frame",
            "points, about 1 to 10",
            "how good the frame looks",
            "high",
            role="aesthetic",
            words=Words("aesthetics", low="low aesthetic score", about=_ABOUT),
        ),
    )

    def setup(self, context: Context) -> None:
        self._head = context.models["aesthetic"]

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [each if isinstance(each, CannotScore) else self._head.score(each) for each in map(embeddings, clips)]
