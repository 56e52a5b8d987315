"""Embeddings as searches and concepts compare them: with one byte for each number.

That halves the memory of those that are held. Stored concepts were computed from such numbers, so every exact
comparison rounds in the same way, and a concept has the values that Browse shows.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import NamedTuple

import numpy as np
import pyarrow as pa

from curation.scorers.concepts.classifier import Classifier, probability
from curation.scorers.embedding.scorer import FRAMES
from pipelines.search.embedding_file import Batch, EmbeddingFile

_AT_ONCE = 128  # clips whose numbers fit into a core's cache


class Rounded(NamedTuple):
    """Some clips in ascending places.

    Attributes:
        rows: one for each clip. `codes` times `scales` are its frames; their sum times `mean_scale` is a unit vector.
    """

    rows: np.ndarray

    @classmethod
    def of_batch(cls, batch: Batch) -> Rounded:
        """Return its clips, with their rows as places."""
        rows = np.empty(len(batch.rows), _row_type(batch.frames.shape[2]))
        rows["place"] = batch.rows
        for start in range(0, len(rows), _AT_ONCE):
            some = rows[start : start + _AT_ONCE]
            frames = batch.frames[start : start + _AT_ONCE].astype(np.float32)
            scales = np.maximum(np.abs(frames).max(axis=2, keepdims=True), 1e-12) / 127
            codes = np.rint(frames / scales)
            sums = (scales.swapaxes(1, 2) @ codes)[:, 0]
            some["codes"], some["scales"] = codes, scales[..., 0]
            some["mean_scale"] = 1 / np.maximum(np.sqrt(np.vecdot(sums, sums)), 1e-12)
        return cls(rows)

    @classmethod
    def joined(cls, pieces: Iterable[Rounded]) -> Rounded:
        """Return the clips of all these."""
        rows = [piece.rows for piece in pieces if len(piece.rows)]
        return cls(np.concatenate(rows) if rows else np.empty(0, _row_type(1)))

    @classmethod
    def of_file(cls, path: str, model: str) -> Rounded:
        """Return those of a local file of `clips/`."""
        file = EmbeddingFile.open(*os.path.split(os.path.abspath(path)), model)
        return cls.joined(map(cls.of_batch, file.batches()))

    @classmethod
    def of_table(cls, clips: pa.Table, model: str) -> Rounded:
        """Return those of the columns `embedding` and `embedding_model`."""
        return cls.of_batch(Batch.of_table(clips, model))

    @property
    def places(self) -> np.ndarray:
        """The rows of the clips that have an embedding of the model."""
        return np.asarray(self.rows["place"])

    def frames(self, place: int) -> np.ndarray | None:
        """Return the embeddings (frames, dimension) of a clip; None if it has none."""
        at = int(np.searchsorted(self.places, place))
        if at == len(self.rows) or self.places[at] != place:
            return None
        return np.asarray(self.rows["codes"][at] * self.rows["scales"][at, :, None], np.float32)

    def products(self, vector: np.ndarray) -> np.ndarray:
        """Return the product of each frame's embedding with a vector: (clips, frames)."""
        products = np.empty((len(self.rows), FRAMES), np.float32)
        for start in range(0, len(self.rows), _AT_ONCE):
            codes = self.rows["codes"][start : start + _AT_ONCE].astype(np.float32)
            np.vecdot(codes, vector, out=products[start : start + _AT_ONCE])
        return np.asarray(products * self.rows["scales"])

    def probabilities(self, classifier: Classifier) -> np.ndarray:
        """Return one for each of `places`."""
        return probability(classifier.logits(self.products(classifier.weights)))


def _row_type(dimension: int) -> np.dtype:
    scales = [("scales", "<f4", (FRAMES,)), ("mean_scale", "<f4")]
    return np.dtype([("place", "<u4"), *scales, ("codes", "i1", (FRAMES, dimension))])
