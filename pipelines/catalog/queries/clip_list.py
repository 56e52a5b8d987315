"""Some clips in an order. A page of them is the merge of each part's first rows, so no process sorts them all."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.large_columns import reordered
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.scores.clip_ids import places_of_ids
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot

_LEAST_SORTED = 1024  # clips; further pages then need no pass over the parts


@dataclass(frozen=True)
class SortKey:
    """What clips are ordered by. Those without a value come last.

    Attributes:
        values: given a part and `argument`, returns a number or a text for each of its clips.
        columns: the value columns that it reads.
    """

    values: Callable[[PartScores, Any], np.ndarray | pa.Array | pa.ChunkedArray]
    argument: Any = None
    descending: bool = False
    columns: tuple[str, ...] = ()

    @classmethod
    def of_column(cls, column: str, descending: bool = False) -> SortKey:
        """Return the key for a value column."""
        return cls(_column, column, descending, (column,))

    @classmethod
    def of_places(cls, places: np.ndarray) -> SortKey:
        """Return the key that puts these clips first, in this order."""
        return cls(_position, places)

    @property
    def places(self) -> np.ndarray | None:
        """Those that it was made of, if it lists any."""
        return self.argument if self.values is _position else None


def _column(part: PartScores, column: str) -> np.ndarray:
    return part.column(column)


def _position(part: PartScores, places: np.ndarray) -> np.ndarray:
    positions = np.full(part.clips, np.nan)
    own = np.flatnonzero((places >= part.start) & (places < part.start + part.clips))
    positions[places[own] - part.start] = own
    return positions


class ClipList:
    """The clips of a set in the order of some keys. Clips that are equal in all keys are in the dataset's order.

    Attributes:
        known: the places of its first clips, as far as they were asked for.
    """

    def __init__(self, scores: Snapshot, clips: ClipSet | None = None, keys: Sequence[SortKey] = ()) -> None:
        """`clips`: by default all."""
        self.scores, self.keys = scores, tuple(keys)
        self.clips = ClipSet.everything(scores.clips) if clips is None else clips
        self._count = len(self.clips)
        listed = self.keys[0].places if self.keys else None
        self.known = np.empty(0, np.int64) if listed is None else listed[self.clips.has(listed)]

    @classmethod
    def of(cls, scores: Snapshot, places: np.ndarray | Sequence[int]) -> ClipList:
        """Return the list of some different places, in their order."""
        listed = np.asarray(places, np.int64)
        return cls(scores, ClipSet.at(scores.clips, [listed]), [SortKey.of_places(listed)])

    def __len__(self) -> int:
        return self._count

    def among(self, clips: ClipSet) -> ClipList:
        """Return those of its clips that are in this set, in the same order."""
        return ClipList(self.scores, self.clips & clips, self.keys)

    def sorted_by(self, *keys: SortKey) -> ClipList:
        """Return its clips in the order of these keys. Equal ones keep their order."""
        return ClipList(self.scores, self.clips, [*keys, *self.keys])

    @property
    def is_ascending(self) -> bool:
        """Whether its clips are in the dataset's own order."""
        return not self.keys or bool((np.diff(self.places) > 0).all())

    @property
    def places(self) -> np.ndarray:
        """The places of all its clips, which take 8 bytes each."""
        return self.page(0, len(self))

    def page(self, start: int, stop: int) -> np.ndarray:
        """Return the places of its clips from the `start`-th up to the `stop`-th."""
        if not self.keys:
            return self.clips.places(start, stop)
        if len(self.known) < min(stop, len(self)):
            self.known = self._first(max(2 * stop, _LEAST_SORTED))
        return self.known[start:stop]

    def at(self, positions: range) -> np.ndarray:
        """Return the places of its clips at these positions."""
        if not positions:
            return np.empty(0, np.int64)
        first, last = sorted((positions[0], positions[-1]))
        return self.page(first, last + 1)[:: positions.step]

    def batches(self, most: int) -> Iterator[np.ndarray]:
        """Yield its places, up to `most` at a time. In the dataset's own order, each batch is of one part."""
        if self.keys:
            pieces: Iterator[np.ndarray] = iter([self.places])
        else:
            pieces = (rows.start + self.clips.of_part(rows).places() for rows in self.scores.part_rows())
        for places in pieces:
            for start in range(0, len(places), most):
                yield places[start : start + most]

    def _first(self, count: int) -> np.ndarray:
        columns = [column for key in self.keys for column in key.columns]
        found, rows = list[pa.Table](), 0
        asked = (self.clips, self.keys, count)
        for table in self.scores.map(_first_in, *asked, step="sorting", columns=columns, only=self.clips):
            found.append(table)
            rows += len(table)
            if rows > 4 * count:
                found, rows = [_sorted(pa.concat_tables(found), self.keys, count)], count
        return np.asarray(_sorted(pa.concat_tables(found), self.keys, count)["place"], np.int64)


def _first_in(part: PartScores, clips: ClipSet, keys: Sequence[SortKey], count: int) -> pa.Table:
    """Return a part's first clips, with a column for each key."""
    rows, columns = clips.places(), [key.values(part, key.argument) for key in keys]
    if isinstance(columns[0], np.ndarray) and len(rows) > count:  # far faster than sorting all of them
        values = -columns[0][rows] if keys[0].descending else columns[0][rows]
        last = np.partition(values, count)[count]
        rows = rows if np.isnan(last) else rows[values <= last]
    table = pa.table({str(number): values.take(rows) for number, values in enumerate(columns)})
    return _sorted(table.append_column("place", pa.array(part.start + rows)), keys, count)


def _sorted(table: pa.Table, keys: Sequence[SortKey], count: int) -> pa.Table:
    """Arrow's sort is stable, and puts NaN and null last in either direction."""
    order = [(str(number), "descending" if key.descending else "ascending") for number, key in enumerate(keys)]
    return reordered(table, np.asarray(pc.sort_indices(table, order), np.int64)[:count])


def places_of(scores: Snapshot, ids: Sequence[str]) -> np.ndarray:
    """The places of clips. Raises DatasetError for an id that is not in the dataset."""
    places = places_of_ids(scores, ids)
    if (places < 0).any():
        raise DatasetError(f"no clip has the id {ids[int(places.argmin())]!r}")
    return places


# ----------------------------------------------------------------------------------------------------------------------
# Where the clips of one snapshot are in the next, after a correction. Only the parts that it has changed are read.


class _Changed(NamedTuple):
    """The clips of those parts of a snapshot that the other lacks, in ascending places."""

    places: np.ndarray
    rows: pa.Table

    @classmethod
    def of(cls, scores: Snapshot, other: Snapshot) -> _Changed:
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
