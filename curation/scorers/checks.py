"""What anyone would see at a glance, by linear heads on CLIP's embeddings. tests/networks/checks trains them."""

from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.scorers.base import FrameModel, in_one_call
from curation.scorers.embedding.scorer import embeddings
from curation.scoring.column import Column, Words
from curation.scoring.scorer import ClipInput
from curation.weights.registry import with_hashes

ROLE = "checks"
HEADS = Path(__file__).with_name("checks.npz")
"""By column: a weight for each number of an embedding, and then the bias."""
_SUSPECTED = 1.0  # log odds of `sideways`, above which two more frames are embedded; 8 % of upright tuning frames are


class Checks(FrameModel):
    gpu_memory_gb = 1.5
    columns = (
        Column(
            "lettering",
            "per_frame",
            "probability",
            "large lettering or a logo lies over the image",
            "low",
            frames="any",
            role=ROLE,
            words=Words("large lettering", high="large lettering or logo"),
        ),
        Column(
            "composed",
            "per_frame",
            "probability",
            "a card, a screen or several videos in one frame",
            "low",
            role=ROLE,
            words=Words("cards and collages", high="card, screen or collage"),
        ),
        Column(
            "sideways",
            "number",
            "probability",
            "the footage lies on its side",
            "low",
            role=ROLE,
            words=Words("footage on its side", high="lies on its side"),
        ),
    )

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        model: CheckModel = self._model
        if all(clip.row.get("embedding_model") == model.name and clip.row.get("embedding") for clip in clips):
            found: Sequence[Any] = list(map(embeddings, clips))
        else:  # the job embeds with another model, or did so in an earlier run
            found = in_one_call(model.tower.embed_images, clips)
        return [self._judge(vectors, clip) for vectors, clip in zip(found, clips, strict=True)]

    def _judge(self, vectors: NDArray[np.float32], clip: ClipInput) -> dict[str, Any]:
        model: CheckModel = self._model
        odds = model.log_odds(vectors)
        sideways = odds["sideways"].mean()
        if sideways > _SUSPECTED:  # so is a close view or one from above, but no turn of those looks upright
            middle = len(clip.frames) // 2
            turns = model.tower.embed_images([np.rot90(clip.frames[middle], quarters) for quarters in (1, 3)])
            turned = model.log_odds(turns)["sideways"].min()
            sideways = odds["sideways"][len(vectors) // 2] - turned if turned < 0 else -turned
        return {name: 1 / (1 + np.exp(-values)) for name, values in (odds | {"sideways": sideways}).items()}


class CheckModel:
    """The heads, and the CLIP that they read. It takes the options of `ClipSimilarity`."""

    def __init__(self, *, name: str, **options: Any) -> None:
        self.name, self._options = name, options
        with np.load(HEADS) as heads:
            self._heads = dict(heads)

    @staticmethod
    def name_ending(**options: Any) -> str:
        return with_hashes("", HEADS)

    @cached_property
    def tower(self) -> Any:
        from curation.scorers.embedding.clip_embeddings import ClipSimilarity

        return ClipSimilarity(name=self.name, **self._options)

    def log_odds(self, vectors: NDArray[np.float32]) -> dict[str, NDArray[np.float32]]:
        """By column, a value for each of these (N, d) embeddings."""
        stored = vectors.astype(np.float16).astype(np.float32)  # so that new and stored embeddings give the same
        return {name: stored @ head[:-1] + head[-1] for name, head in self._heads.items()}


COLUMNS = tuple(column.name for column in Checks.columns)
