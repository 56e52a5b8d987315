"""How well a clip's captions match its frames."""

from collections.abc import Sequence
from typing import Any

import numpy as np

from curation.errors import CannotScore
from curation.scorers.base import BuiltIn
from curation.scorers.captions.kinds import clip_caption
from curation.scorers.captions.scorer import ANY_CAPTION
from curation.scorers.embedding.scorer import embeddings
from curation.scoring.column import Column, Words
from curation.scoring.scorer import ClipInput, Context


class Similarity(BuiltIn):
    stage = "images"
    needs = ("embedding",)
    gpu_memory_gb = 0.5
    columns = tuple(
        Column(
            name,
            "per_frame",
            "cosine",
            f"the frame and the caption {which}",
            "high",
            role="similarity",
            made_of=of,
            words=Words(title, low="caption does not match", about=f"how well the frames match the caption {which}"),
        )
        for name, title, which, of in (
            ("similarity", "caption similarity", "that goes with the clip", (*ANY_CAPTION, "caption_source")),
            ("similarity.spatial", "frame caption similarity", "of the middle frame", ("caption_spatial",)),
            ("similarity.temporal", "clip caption similarity", "of the whole clip", ("caption_temporal",)),
        )
    )

    def setup(self, context: Context) -> None:
        self._model, self._wanted = context.models["similarity"], context.columns

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        from curation.scorers.embedding.clip_embeddings import caption_similarity

        captions = [{column: _caption(clip, column) for column in self._wanted} for clip in clips]
        texts = list(dict.fromkeys(text for each in captions for text in each.values() if text))
        embedded = dict(zip(texts, self._model.embed_texts(texts), strict=True))

        def compare(frames: np.ndarray | CannotScore, text: str | None) -> Any:
            if not text:
                return CannotScore("no_caption", "the clip has no caption")
            return frames if isinstance(frames, CannotScore) else caption_similarity(frames, embedded[text][None])[0]

        return [
            {column: compare(frames, text) for column, text in each.items()}
            for frames, each in zip(map(embeddings, clips), captions, strict=True)
        ]


def _caption(clip: ClipInput, column: str) -> str | None:
    kind = column.partition("_")[2]
    return clip.row.get(f"caption_{kind}") if kind else clip_caption(clip.row)
