"""Merges the spatial and the temporal caption by choosing among their sentences with CLIP.

Language models small enough for a CPU lose facts when they rewrite captions
(tests/benchmarks/captions/local_captioner.py). Here nothing is rewritten, and the result matches the frames at least as
well as the better of the two captions.
"""

import re
from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotScore
from curation.scorers.captions.caption_flaws import flaw
from curation.scorers.captions.merge import MergedCaption, content_words, merge_pairs
from curation.scorers.embedding.clip_embeddings import ClipSimilarity

_SENTENCES = 4  # more would not fit into CLIP's 77 tokens


class ClipMerger:
    """Takes the arguments of `ClipSimilarity`."""

    takes = "key_frames"

    def __init__(self, **options: Any) -> None:
        self._clip = ClipSimilarity(**options)
        self.name = self._clip.name

    def merge(
        self, pairs: Sequence[tuple[str | None, str | None]], frames: Sequence[Sequence[NDArray[np.uint8]]]
    ) -> list[MergedCaption | CannotScore]:
        """One caption per pair, given the frames of each pair's clip."""
        return [self._merged(*each) for each in zip(pairs, frames, strict=True)]

    def _merged(
        self, pair: tuple[str | None, str | None], frames: Sequence[NDArray[np.uint8]]
    ) -> MergedCaption | CannotScore:
        try:
            return merge_pairs([pair], lambda both: [self._best(*each, frames) for each in both])[0]
        except CannotScore as error:
            return error

    def _best(self, spatial: str, temporal: str, frames: Sequence[NDArray[np.uint8]]) -> MergedCaption:
        if not len(frames):
            raise CannotScore("no_frames", "no frame was decoded")
        texts = [spatial, temporal, *_joined(spatial, temporal)]
        best = int((self._clip.embed_texts(texts) @ self._clip.embed_images(frames).mean(0)).argmax())
        if best < 2:
            return MergedCaption(texts[best], ("spatial", "temporal")[best], "no_better")
        return MergedCaption(texts[best], "merged", None)


def _sentence(text: str) -> str:
    return text[0].upper() + text[1:] + ("" if re.search(r'[.!?]"?$', text) else ".")


def _joined(spatial: str, temporal: str) -> list[str]:
    """The spatial caption followed by each temporal sentence that adds something, and by the first few of them."""
    start = _sentence(spatial)
    known, added = content_words(spatial), []
    for sentence in re.split(r"(?<=\w{3}[.!?]) (?=[A-Z])", temporal):
        if content_words(sentence) - known:
            known |= content_words(sentence)
            added.append(_sentence(sentence))
    added = added[:_SENTENCES]
    endings = [*added, *(" ".join(added[:count]) for count in range(2, len(added) + 1))]
    return [text for ending in endings if not flaw(text := f"{start} {ending}")]
