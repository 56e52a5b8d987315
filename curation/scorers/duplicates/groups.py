"""What deciding needs to know of fingerprints and embeddings, without the libraries that make them."""

from functools import reduce
from typing import Any

import numpy as np
from numpy.typing import NDArray

# ----------------------------------------------------------------------------------------------------------------------
# The vector by which a clip is compared with others, and the cosine from which two are near-duplicates.

THRESHOLDS = {"conse": 0.93, "clip_vit_b32": 0.93, "clip": 0.95, "siglip2": 0.93}
"""Cosine from which two clips are duplicates, by how the embedding model's name begins.

Measured on shots of 94 real films (those of `tests/benchmarks/lists/search_films.json`) and on copies of them, at two
thirds of the size and encoded again: CLIP ViT-B/32 finds 59 % of the copies and takes no two films for one; shots of
one scene are above the threshold, too, where the picture hardly changes. Of 222,483 pairs of shots from different
videos, 15 reach the threshold with SigLIP 2, and 29 with CLIP ViT-B/32. The larger CLIP models were not measured.
`conse` is retired, but its stored embeddings are still compared with each other."""


def threshold_of(model: str) -> float:
    """The threshold for embeddings of this model, by the beginning of its name. Raises KeyError for an unknown one."""
    for family, threshold in THRESHOLDS.items():
        if model.startswith(family):
            return threshold
    raise KeyError(f"no threshold is known for embeddings of {model}")


def clip_vectors(embeddings: NDArray[np.floating[Any]]) -> NDArray[np.float32]:
    """(N, D) unit vectors of clips from (N, F, D) embeddings of their frames: the direction of the mean."""
    frames = np.asarray(embeddings, np.float32).swapaxes(0, 1)
    mean = reduce(np.add, frames) / np.float32(len(frames))  # numpy's own mean takes several times as long
    return mean / np.maximum(np.linalg.norm(mean, axis=1, keepdims=True), 1e-12)


# ----------------------------------------------------------------------------------------------------------------------
# What the numbers of a fingerprint mean. Deciding reads them, and must not need the libraries that compute them.

SIZE = 128
STILL = 96
"""The first numbers describe the mean frame; the others say how it changes."""
SAME = 0.8
"""Cosine above which two clips show the same view. Among 104 clips of the tuning videos, different videos stay below
0.5; the margin is for datasets of millions."""
COPY = 0.95
"""The lowest `near_duplicate` score of a clip whose fingerprint matches: a duplicate for every embedding model."""
PARTIAL_MATCH, COPY_MATCH = "partial", "copy"
"""The values of `nearest_match`."""
