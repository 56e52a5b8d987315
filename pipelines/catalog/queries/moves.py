"""Where the clips of one snapshot are in the next, after a correction. Only the parts that it has changed are read."""

from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from pipelines.catalog.queries.clip_list import ClipList, SortKey
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.snapshot import Snapshot


class _Changed(NamedTuple):
    """The clips of those parts of a snapshot that the other lacks, in ascending places."""

    places: np.ndarray
    rows: pa.Table

    @classmethod
    def of(cls, scores: Snapshot, other: Snapshot) -> "_Changed":
        parts = [
            rows for state, rows in zip(scores.states, scores.part_rows(), strict=True) if state not in other.states
        ]
        places = np.concatenate([np.empty(0, np.int64), *(np.arange(rows.start, rows.stop) for rows in parts)])
        return cls(places, scores.take_rows(places, ["clip_id", "source_id"]))


class Moves:
    """The way from the places of `old` to those of `new`. The files of both must still be there."""

    def __init__(self, old: Snapshot, new: Snapshot) -> None:
        self._old, self._new = old, new
        self._before, after = _Changed.of(old, new), _Changed.of(new, old)
        rows = pc.index_in(self._before.rows["clip_id"], after.rows["clip_id"]).fill_null(-1).to_numpy()
        self._moved_to = np.append(after.places, -1)[rows]
        new_starts = dict(zip(new.states, new.part_starts, strict=False))
        starts = zip(old.states, old.part_starts, strict=False)
        self._shifts = np.array([new_starts.get(state, start) - start for state, start in starts])
        sources = after.rows["source_id"]
        is_new = ~np.asarray(pc.is_in(after.rows["clip_id"], self._before.rows["clip_id"]), bool)
        follows = [row for row in np.flatnonzero(is_new).tolist() if row and sources[row] == sources[row - 1]]
        self._appeared = after.places[follows].tolist()  # each after another clip of its video

    def new_places(self, places: np.ndarray) -> np.ndarray:
        """Return where these clips are now, or -1 for one that is gone."""
        moved = places + self._shifts[np.searchsorted(self._old.part_starts, places, "right") - 1]
        is_changed = np.isin(places, self._before.places)
        moved[is_changed] = self._moved_to[np.searchsorted(self._before.places, places[is_changed])]
        return np.asarray(moved)

    def carried(self, clips: ClipList) -> ClipList:
        """Return the same clips, each followed by those that have appeared after it. Those shown keep their order."""
        batches = map(self.new_places, ClipList(self._old, clips.clips).batches(clips.clips.clips))
        members = ClipSet.at(self._new.clips, (places[places >= 0] for places in batches))
        for place in self._appeared:
            if place - 1 in members:
                members |= ClipSet.at(self._new.clips, [np.array([place])])
        keys = [SortKey.of_places(clips.known), *clips.keys] if clips.keys else []
        for number, key in enumerate(keys):
            if key.places is not None:
                keys[number] = SortKey.of_places(self._carried_order(key.places))
        return ClipList(self._new, members, keys)

    def _carried_order(self, places: np.ndarray) -> np.ndarray:
        order = self.new_places(places)
        order = order[order >= 0]
        for place in self._appeared:
            order = np.insert(order, np.flatnonzero(order == place - 1) + 1, place)
        return order
