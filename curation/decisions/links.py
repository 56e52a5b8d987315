"""Columns that name another clip, such as `nearest_clip`, followed across parts. Memory grows with the links only."""

import numpy as np
import pyarrow as pa

from curation.decisions.by_part import Scores, stored_rows
from curation.decisions.clip_ids import places_of_ids
from curation.decisions.clip_set import ClipSet


def links(scores: Scores, naming: ClipSet, column: str) -> np.ndarray:
    """Places (2, N) of the `naming` clips, which have a value in the column, and of the clips that it names.

    A link to a clip that is gone is left out.
    """
    if not naming:
        return np.empty((2, 0), np.int64)
    named = pa.concat_tables(stored_rows(scores, naming, [column]))
    pairs = np.array([named["place"].to_numpy(), places_of_ids(scores, named[column])], np.int64)
    return pairs[:, pairs[1] >= 0]


def chains(pairs: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the ascending places in some `links`, and for each a number that all clips of its chain have."""
    places = np.unique(pairs)
    groups = np.arange(len(places))
    naming, named = np.searchsorted(places, pairs)
    groups[naming] = named
    for _ in range(len(places).bit_length()):
        groups = groups[groups]
    return places, groups
