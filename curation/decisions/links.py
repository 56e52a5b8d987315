"""Columns that name another clip, such as `nearest_clip`, followed across parts. Memory grows with the links only."""

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.decisions.by_part import ClipSet, Scores, clip_numbers, id_numbers, stored_rows


def links(scores: Scores, naming: ClipSet, column: str) -> np.ndarray:
    """Places (2, N) of the `naming` clips, which have a value in the column, and of the clips that it names.

    A link to a clip that is gone is left out.
    """
    if not naming:
        return np.empty((2, 0), np.int64)
    named = pa.concat_tables(stored_rows(scores, naming, [column]))
    wanted = np.unique(id_numbers(named[column]))
    numbers = zip(scores.part_starts, scores.map(clip_numbers, step="finding duplicates"), strict=False)
    likely = ClipSet.at(scores.clips, (start + np.flatnonzero(_is_in(some, wanted)) for start, some in numbers))
    if not likely:
        return np.empty((2, 0), np.int64)
    found = pa.concat_tables(stored_rows(scores, likely, ["clip_id"]))  # two ids can have the same number
    targets = found["place"].take(pc.index_in(named[column], found["clip_id"]))
    return np.array([named["place"].filter(targets.is_valid()), targets.drop_null()], np.int64)


def _is_in(numbers: np.ndarray, ascending: np.ndarray) -> np.ndarray:
    """Unlike `np.isin`, it does not sort the large array again for each part."""
    return np.asarray(ascending.take(np.searchsorted(ascending, numbers), mode="clip") == numbers)
