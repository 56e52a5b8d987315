"""Search the vectors of one column of `clips/` for similar clips, as tasks that each hold a bounded part of them.

    train centroids -> scatter: parts of clips/ into buckets of clusters -> search each bucket

The buckets travel through temporary files beside the clips, about 3 kB a clip. Where few clips are new, only these are
clustered and the others visit them, so the cost is one pass over the old vectors.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.extra_columns import conformed
from curation.dataset.schema import CLIPS
from curation.dataset.storage import TEMPORARY_PREFIX, Storage
from curation.scorers.duplicates import neighbours
from curation.scorers.duplicates.groups import clip_vectors
from workers.tasks import each

_HOMES, _VISITORS = 200_000, 2_000_000  # of one bucket, on average: its memory, and its time
_ROWS = 8192  # read at once
_VISITORS_AT_ONCE = 100_000

Show = Callable[[str, int, int], None]
"""Is told a step's name, and how many of how many of its tasks are done."""


@dataclass(frozen=True)
class Space:
    """Vectors that can be compared: a column, of so many frames a clip. A match needs a cosine above `floor`."""

    column: str
    frames: int
    floor: float


class Batch(NamedTuple):
    """Files of `clips/`, and for each of their rows: its rank, or -1 if it takes no part; see `neighbours.records`."""

    files: Sequence[str]
    rank: np.ndarray
    source: np.ndarray
    home: np.ndarray


class _Piece(NamedTuple):
    """Records of one bucket in one temporary file, those at home there first."""

    file: str
    offset: int
    homes: int
    records: int
    dimensions: int


def read_columns(storage: Storage, name: str, columns: Sequence[str]) -> Iterator[pa.Table]:
    """Columns of a file of `clips/`, without fetching the others. Those that it lacks are null."""
    schema = pa.schema([CLIPS.field(column) for column in columns])
    with storage.fs.open(storage.path(f"clips/{name}"), "rb") as stream:
        file = pq.ParquetFile(stream, pre_buffer=False)
        there = set(file.schema_arrow.names)
        for batch in file.iter_batches(_ROWS, columns=[each for each in columns if each in there], use_threads=False):
            yield conformed(pa.table(batch), schema)


def matches(storage: Storage, space: Space, batches: Sequence[Batch], show: Show) -> Iterator[np.ndarray]:
    """Arrays of `neighbours.MATCH`, among them the best of each clip. In every pair, at least one clip is a home."""
    clips = sum(int((batch.rank >= 0).sum()) for batch in batches)
    homes = sum(int(batch.home.sum()) for batch in batches)
    if clips < 2 or not homes:
        return
    buckets, centroids = 1, None
    if clips > neighbours.EXACT_UP_TO:
        count = neighbours.cluster_count(homes)
        buckets = min(count, max(-(-homes // _HOMES), -(-clips // _VISITORS)))
        sample = _sample(storage, space, batches, count * neighbours.PER_CLUSTER)
        centroids = neighbours.centroids_in_groups(sample, count, buckets)
    root, names = storage.uri, [f"clips/{TEMPORARY_PREFIX}similar-{number}" for number in range(len(batches))]
    try:
        scattered = []
        calls = ((root, name, space, batch, centroids, buckets) for name, batch in zip(names, batches, strict=True))
        for found in each(_scatter, calls):
            scattered.append(found)
            show(f"clustering {space.column}s", len(scattered), len(batches))
        searches = ((root, space, pieces) for pieces in zip(*filter(None, scattered), strict=True))
        with closing(each(_search, searches)) as results:
            for number, best in enumerate(results, start=1):
                show(f"comparing {space.column}s", number, buckets)
                yield best
    finally:
        storage.each(storage.remove, names)


def _vectors(storage: Storage, space: Space, files: Sequence[str], wanted: np.ndarray) -> Iterator[np.ndarray]:
    """Unit vectors of the wanted rows."""
    start = 0
    for name in files if wanted.any() else ():
        for table in read_columns(storage, name, ["clip_id", space.column]):
            some, start = wanted[start : start + len(table)], start + len(table)
            if some.any():
                values = pc.list_flatten(table[space.column].filter(some)).to_numpy()
                yield clip_vectors(values.reshape(int(some.sum()), space.frames, -1)).astype(np.float16)


def _sample(storage: Storage, space: Space, batches: Sequence[Batch], size: int) -> np.ndarray:
    """Of the homes. The files are in the order of a hash of their sources, so the first ones are a random sample."""
    calls = []
    for batch in batches:
        if size > 0 and batch.home.any():
            calls.append((storage.uri, space, batch.files, batch.home & (np.cumsum(batch.home) <= size)))
            size -= int(batch.home.sum())
    return np.concatenate(list(each(_read, calls)))


def _read(root: str, space: Space, files: Sequence[str], wanted: np.ndarray) -> np.ndarray:
    return np.concatenate(list(_vectors(Storage(root), space, files, wanted)))


def _scatter(
    root: str, name: str, space: Space, batch: Batch, centroids: np.ndarray | None, buckets: int
) -> list[_Piece]:
    """Write each clip once for every bucket that it probes. Returns where each bucket is; nothing without clips."""
    storage, wanted = Storage(root), batch.rank >= 0
    if not wanted.any():
        return []
    vectors = _read(root, space, batch.files, wanted)
    clips = neighbours.records(vectors, batch.rank[wanted], batch.source[wanted], batch.home[wanted], centroids)
    probed = np.where(
        clips["probes"] < 0, -1, clips["probes"] * buckets // (1 if centroids is None else len(centroids))
    )
    pieces = []
    with storage.new_file(name) as file:
        for bucket in range(buckets):
            home = clips["home"] & (probed[:, 0] == bucket)
            rows = np.concatenate([np.flatnonzero(home), np.flatnonzero((probed == bucket).any(axis=1) & ~home)])
            pieces.append(_Piece(name, file.tell(), int(home.sum()), len(rows), vectors.shape[1]))
            file.write(clips[rows].tobytes())
    return pieces


def _search(root: str, space: Space, pieces: Sequence[_Piece]) -> np.ndarray:
    storage, kind = Storage(root), neighbours.record_type(pieces[0].dimensions)

    def read(ranges: Sequence[tuple[_Piece, int, int]]) -> np.ndarray:
        found = np.empty(sum(end - first for _, first, end in ranges), kind)
        at = 0
        for piece, first, end in ranges:
            if end > first:
                data = storage.read_range(
                    piece.file, piece.offset + first * kind.itemsize, (end - first) * kind.itemsize
                )
                found[at : at + end - first], at = np.frombuffer(data, kind), at + end - first
        return found

    at_home = read([(piece, 0, piece.homes) for piece in pieces])
    homes = neighbours.Homes(at_home, space.floor)
    found = [homes.compare(at_home)]
    held: list[tuple[_Piece, int, int]] = []
    count = 0
    for piece in pieces:
        held.append((piece, piece.homes, piece.records))
        count += piece.records - piece.homes
        if count >= _VISITORS_AT_ONCE or piece is pieces[-1]:
            found.append(homes.compare(read(held)))
            held, count = [], 0
    return np.concatenate([*found, homes.best[homes.best["other"] >= 0]])
