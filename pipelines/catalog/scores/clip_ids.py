"""Find clips by their ids. A number for each id is cached, so a lookup reads only the ids that may match."""

from collections.abc import Iterator, Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.large_columns import id_numbers
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, lasting
from pipelines.catalog.scores.snapshot import Snapshot, stored_rows

_REMEMBERED_IDS = 100_000


def with_ids(scores: Snapshot, clip_ids: Sequence[str] | pa.Array | pa.ChunkedArray) -> ClipSet:
    """The clips that have one of these ids."""
    places = places_of_ids(scores, clip_ids)
    return ClipSet.at(scores.clips, [places[places >= 0]])


def known_places(scores: Snapshot) -> dict[str, int]:
    """Return the places that `places_of_ids` need not look up, by clip id. Whoever has read a clip may add it."""
    known: dict[str, int] = scores.once("known places", dict)
    return known


def places_of_ids(scores: Snapshot, clip_ids: Sequence[str] | pa.Array | pa.ChunkedArray) -> np.ndarray:
    """Return the place of each of these clips, or -1 if there is no such clip."""
    if len(clip_ids) > _REMEMBERED_IDS:
        return _looked_up(scores, clip_ids)
    ids, known = list(clip_ids) if isinstance(clip_ids, Sequence) else clip_ids.to_pylist(), known_places(scores)
    places = {each: known.get(each) for each in ids}
    if new := [each for each, place in places.items() if place is None]:
        found = dict(zip(new, _looked_up(scores, new).tolist(), strict=True))
        if len(known) > 2 * _REMEMBERED_IDS:
            known.clear()
        known.update(found)
        places.update(found)
    return np.array([places[each] for each in ids], np.int64)


def _looked_up(scores: Snapshot, clip_ids: Sequence[str] | pa.Array | pa.ChunkedArray) -> np.ndarray:
    ids = clip_ids if isinstance(clip_ids, pa.ChunkedArray) else pa.chunked_array([pa.array(clip_ids, pa.string())])
    likely = ClipSet.at(scores.clips, _with_numbers(scores, np.unique(id_numbers(ids))))
    if not likely:
        return np.full(len(ids), -1, np.int64)
    found = pa.concat_tables(stored_rows(scores, likely, ["clip_id"]))  # two ids can have the same number
    rows = pc.index_in(ids.cast(pa.large_string()), found["clip_id"].cast(pa.large_string()))  # may exceed 2 GiB
    return np.asarray(found["place"].take(rows).fill_null(-1), np.int64)


def _with_numbers(scores: Snapshot, ascending: np.ndarray) -> Iterator[np.ndarray]:
    """Yield, for each part, the places of the clips that have one of these `id_numbers`."""
    for numbers, start in zip(scores.map(clip_numbers, step="finding clips"), scores.part_starts, strict=False):
        # Unlike `np.isin`, this does not sort the wanted numbers again for each part.
        nearest = ascending.take(np.searchsorted(ascending, numbers), mode="clip")
        yield start + np.flatnonzero(nearest == numbers)


def clip_numbers(part: PartScores) -> np.ndarray:
    """`id_numbers` of a part's clips: (clips,)."""
    return np.asarray(part.once("clip numbers", lambda: _clip_numbers(part)["number"].to_numpy()))


@lasting
def _clip_numbers(part: PartScores) -> pa.Table:
    return pa.table({"number": id_numbers(part.stored(["clip_id"])["clip_id"])})
