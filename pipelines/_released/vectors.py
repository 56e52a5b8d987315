"""Released names of `pipelines.search.vectors`, from when vectors were cached for each user."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol

import numpy as np

from curation.dataset.storage import Storage
from curation.decisions._released import ScoreTable
from curation.scorers.concepts.classifier import Classifier, probability
from curation.scorers.duplicates.groups import clip_vectors
from pipelines.catalog.queries.local_tables import ClipTable
from pipelines.search.embedding_file import Batch
from pipelines.search.pieces import InFile, Piece, pieces_of
from pipelines.search.vectors import Vectors, Wanted, as_scores

Clips = ClipTable | ScoreTable


class Nearest(Protocol):
    """What answers."""

    def search(self, vector: np.ndarray, most: int) -> tuple[np.ndarray, np.ndarray]:
        """Places in `scores` and cosines, (most,) or fewer, of the clips nearest to a unit vector (D,)."""
        ...

    def vector(self, place: int) -> np.ndarray | None:
        """The unit vector (D,) of a clip; None if it has none."""
        ...

    def most_probable(self, classifier: Classifier, most: int) -> tuple[np.ndarray, np.ndarray]:
        """As `search`, with the classifier's probabilities."""
        ...

    def frames(self, place: int) -> np.ndarray | None:
        """The embeddings (3, D) of a clip's frames; None if it has none."""
        ...


class _Nearest:
    def __init__(self, vectors: Vectors) -> None:
        self._vectors = vectors

    def search(self, vector: np.ndarray, most: int) -> tuple[np.ndarray, np.ndarray]:
        hits = self._vectors.best(vector, Wanted(most))
        return hits["place"], hits["value"]

    def vector(self, place: int) -> np.ndarray | None:
        frames = self.frames(place)
        return None if frames is None else clip_vectors(frames[None])[0]

    def most_probable(self, classifier: Classifier, most: int) -> tuple[np.ndarray, np.ndarray]:
        hits = self._vectors.best(classifier, Wanted(most))
        return hits["place"], probability(hits["value"])

    def frames(self, place: int) -> np.ndarray | None:
        return self._vectors.frames([place]).get(place)


def nearest(scores: Clips, model: str, name: str, say: Callable[[str], None]) -> Nearest:
    """What finds the clips of this model that are like a vector. `name`: of the dataset, which has the index."""
    return _Nearest(Vectors(Storage(name), as_scores(scores), model, say))


def vectors_of(scores: Clips, model: str) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Places (N,) and unit vectors (N, D) of the clips with embeddings of this model, piece by piece, in order."""
    for pieces in as_scores(scores).map(pieces_of, model, step="checking embeddings"):
        for piece in pieces:
            for rows, frames in _batches(piece):
                yield piece.places.start + rows, clip_vectors(frames)


def _batches(piece: Piece) -> Iterator[Batch]:
    if isinstance(piece, InFile) and piece.kept_rows is None:
        yield from piece.file.batches()
        return
    for clips in piece.read(None):
        if len(clips.rows):
            yield Batch(clips.places.astype(np.int64), clips.rows["codes"] * clips.rows["scales"][..., None])


def keep_vectors(path: str, model: str, name: str) -> None:
    """It does nothing: jobs and searches keep the dataset's index up to date."""
