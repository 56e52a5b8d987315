"""Search the vectors of one column of `clips/` for similar clips, as tasks that each hold a bounded part of them.

    train centroids -> scatter: parts of clips/ into buckets of clusters -> search each bucket

The buckets travel through temporary files beside the clips, about 3 kB a clip. Where few clips are new, only these are
clustered and written. The others visit them straight from their files, so the cost is one pass over the old vectors.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import chain
from math import ceil
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.scorers.duplicates import neighbours, signature
from curation.scorers.duplicates.groups import clip_vectors
from curation.storage.storage import TEMPORARY_PREFIX, Storage
from pipelines.catalog.tables.read import read_batches
from pipelines.catalog.tables.tasks import wide_tasks
from pipelines.store.embedding_file import LARGE_FILE, EmbeddingFile
from workers.tasks import each

_HOMES, _VISITORS = 100_000, 2_000_000  # of one bucket, on average: its memory, and its time
_VISITORS_AT_ONCE = 20_000
_SENT_HOMES = 2048  # so few travel with the tasks, since a temporary file takes an object store six requests
_VISITORS_PER_HOME = 100  # of a task that reads old files; with fewer, aligning its candidates takes most of its time
_PIECE = np.dtype([("start", np.int32), ("homes", np.int32), ("records", np.int32)])
"""The records of one bucket in one batch's file, those at home there first."""

Show = Callable[[str, int, int], None]
"""Is told a step's name, and how many of how many of its tasks are done."""


@dataclass(frozen=True)
class Space:
    """Vectors that can be compared: a column, of so many frames a clip. A match needs a cosine above `floor`."""

    column: str
    frames: int
    floor: float


SIGNATURES = Space("copy_signature", 1, signature.SIMILAR_KEY)


class Batch(NamedTuple):
    """Files of `clips/`, and for each of their rows: its rank, or -1 if it takes no part; see `neighbours.records`."""

    files: Sequence[str]
    rank: np.ndarray
    source: np.ndarray
    home: np.ndarray


class _Search(NamedTuple):
    """One task: the homes of a bucket, and who visits them.

    Attributes:
        pieces: of the bucket, by batch.
        visiting: batches whose older clips are read from their files. Without any, the bucket's own records visit.
        centroids: for those older clips.
        homes: its records, if they are in no file.
    """

    pieces: np.ndarray
    visiting: Sequence[Batch] = ()
    centroids: np.ndarray | None = None
    homes: np.ndarray | None = None


def matches(
    storage: Storage, space: Space, batches: Sequence[Batch], clips: int, homes: int, show: Show
) -> Iterator[np.ndarray]:
    """Arrays of `neighbours.MATCH` with at most one match a clip, among them the best of each.

    `clips`, `homes`: how many the batches have. In every pair, at least one clip is a home.
    """
    if clips < 2 or not homes:
        return
    buckets, centroids, count = 1, None, neighbours.cluster_count(homes)
    if clips > neighbours.EXACT_UP_TO and count > neighbours.PROBES:  # of fewer clusters, each clip would probe all
        if homes > _HOMES:
            buckets = min(count, max(-(-homes // _HOMES), -(-clips // _VISITORS)))
        sample = _sample(storage, space, batches, count * neighbours.PER_CLUSTER)
        keys = sample[:, : signature.KEY_SIZE] if space == SIGNATURES else sample
        centroids = neighbours.centroids_in_groups(keys, count, buckets)
    root, names = storage.uri, list[str]()
    try:
        pieces, dimensions, sent = np.zeros((buckets, len(batches)), _PIECE), 0, None
        if homes <= _SENT_HOMES and buckets == 1:
            reads = ((root, space, batch, centroids) for batch in batches if batch.home.any())
            sent = np.concatenate(list(wide_tasks(_homes, reads)))
            dimensions = sent["vector"].shape[1]
        else:
            names = [_file(number) for number in range(len(batches))]
            calls = ((root, _file(number), space, each, centroids, buckets) for number, each in enumerate(batches))
            for number, (found, its_dimensions) in enumerate(wide_tasks(_scatter, calls)):
                pieces[:, number], dimensions = found, max(dimensions, its_dimensions)
                show(f"clustering {space.column}s", number + 1, len(batches))
        if buckets > 1:
            searches: Iterable[_Search] = (_Search(some) for some in pieces)
            tasks = buckets
        else:
            groups = _visiting_groups(len(batches), clips, homes)
            visits = (_Search(pieces[0], [batches[number] for number in group], centroids, sent) for group in groups)
            searches, tasks = chain([_Search(pieces[0], homes=sent)], visits), 1 + len(groups)
        with closing(wide_tasks(_search, ((root, space, search, dimensions) for search in searches))) as results:
            for number, best in enumerate(results, start=1):
                show(f"comparing {space.column}s", number, tasks)
                yield best
    finally:
        storage.each(storage.remove, names)


def _visiting_groups(batches: int, clips: int, homes: int) -> list[range]:
    """Divide the batches among the tasks in which older clips visit a single bucket."""
    if clips == homes:
        return []
    size = ceil(batches * min(_VISITORS, homes * _VISITORS_PER_HOME) / clips)
    return [range(batches)[start : start + size] for start in range(0, batches, size)]


def _file(batch: int) -> str:
    return f"clips/{TEMPORARY_PREFIX}similar-{batch}"


def _vectors(storage: Storage, space: Space, files: Sequence[str], wanted: np.ndarray) -> Iterator[np.ndarray]:
    """Unit vectors of the wanted rows, or their signatures."""
    if space.column == "embedding" and len(files) == 1 and len(wanted) >= LARGE_FILE and wanted.any():
        models = pa.concat_tables(read_batches(storage, files, ["embedding_model"], rows=wanted))["embedding_model"]
        for batch in EmbeddingFile.open(storage.uri, f"clips/{files[0]}", models[0].as_py()).batches(wanted):
            yield clip_vectors(batch.frames).astype(np.float16)  # by its pages, which is faster than Arrow
        return
    for table in read_batches(storage, files, [space.column], rows=wanted) if wanted.any() else ():
        values = pc.list_flatten(table[space.column]).to_numpy().reshape(len(table), space.frames, -1)
        yield (values[:, 0] if space == SIGNATURES else clip_vectors(values)).astype(np.float16)


def _records(
    storage: Storage, space: Space, batch: Batch, wanted: np.ndarray, centroids: np.ndarray | None
) -> Iterator[np.ndarray]:
    """Yield the wanted clips of a batch as `neighbours.records`, about `_VISITORS_AT_ONCE` at a time."""
    ahead, held = np.flatnonzero(wanted), []
    for vectors in _vectors(storage, space, batch.files, wanted):
        rows, ahead = np.split(ahead, [len(vectors)])
        held.append(neighbours.records(vectors, batch.rank[rows], batch.source[rows], batch.home[rows], centroids))
        if not len(ahead) or sum(map(len, held)) >= _VISITORS_AT_ONCE:
            yield np.concatenate(held)
            held = []


def _sample(storage: Storage, space: Space, batches: Sequence[Batch], size: int) -> np.ndarray:
    """Of the homes. The files are in the order of a hash of their sources, so the first ones are a random sample."""
    calls = []
    for batch in batches:
        if size <= 0:
            break
        if batch.home.any():
            calls.append((storage.uri, space, batch.files, batch.home & (np.cumsum(batch.home) <= size)))
            size -= int(batch.home.sum())
    return np.concatenate(list(each(_read, calls)))


def _read(root: str, space: Space, files: Sequence[str], wanted: np.ndarray) -> np.ndarray:
    return np.concatenate(list(_vectors(Storage(root), space, files, wanted)))


def _homes(root: str, space: Space, batch: Batch, centroids: np.ndarray | None) -> np.ndarray:
    return np.concatenate(list(_records(Storage(root), space, batch, batch.home, centroids)))


def _scatter(
    root: str, name: str, space: Space, batch: Batch, centroids: np.ndarray | None, buckets: int
) -> tuple[np.ndarray, int]:
    """Write each clip once for every bucket that it probes. Returns the pieces, and the length of the vectors."""
    storage, pieces = Storage(root), np.zeros(buckets, _PIECE)
    wanted = batch.home if buckets == 1 else batch.rank >= 0
    if not wanted.any():
        return pieces, 0
    clips = np.concatenate(list(_records(storage, space, batch, wanted, centroids)))
    probed = np.where(
        clips["probes"] < 0, -1, clips["probes"] * buckets // (1 if centroids is None else len(centroids))
    )
    with storage.new_file(name) as file:
        for bucket in range(buckets):
            home = clips["home"] & (probed[:, 0] == bucket)
            rows = np.concatenate([np.flatnonzero(home), np.flatnonzero((probed == bucket).any(axis=1) & ~home)])
            pieces[bucket] = file.tell() // clips.itemsize, home.sum(), len(rows)
            file.write(clips[rows].view(np.uint8).data)
    return pieces, clips["vector"].shape[1]


def _search(root: str, space: Space, task: _Search, dimensions: int) -> np.ndarray:
    storage, pieces, kind = Storage(root), task.pieces, neighbours.record_type(dimensions)

    def read(ranges: Sequence[tuple[int, int, int]]) -> np.ndarray:
        found = np.empty(sum(records for _, _, records in ranges), kind)
        at = 0
        for batch, start, records in ranges:
            if records:
                data = storage.read_range(_file(batch), start * kind.itemsize, records * kind.itemsize)
                found[at : at + records], at = np.frombuffer(data, kind), at + records
        return found

    of_homes = [(batch, start, homes) for batch, (start, homes, _) in enumerate(pieces.tolist())]
    at_home = read(of_homes) if task.homes is None else task.homes

    def visitors(ranks: np.ndarray | None = None) -> Iterator[np.ndarray]:
        """Yield them all, or at least those with these ranks."""
        for batch in task.visiting:
            wanted = batch.rank >= 0 if ranks is None else np.isin(batch.rank, ranks)
            yield from _records(storage, space, batch, wanted & ~batch.home, task.centroids)
        if not task.visiting:
            yield from np.array_split(at_home, len(at_home) // (_VISITORS_AT_ONCE + 1) + 1)
            yield from map(read, _ranges_of_visitors(pieces))

    search = (neighbours.SignatureHomes if space == SIGNATURES else neighbours.Homes)(at_home, space.floor)
    found = [search.compare(clips) for clips in visitors()]
    if isinstance(search, neighbours.SignatureHomes):
        found = [search.align(clips) for clips in visitors(search.candidate_ranks())]
    return _best(np.concatenate([*found, search.best[search.best["other"] >= 0]]))


def _ranges_of_visitors(pieces: np.ndarray) -> Iterator[list[tuple[int, int, int]]]:
    """Yield the batch, start and length of a bucket's records that are not at home, some thousands together."""
    held, count = [], 0
    for batch, (start, homes, records) in enumerate(pieces.tolist()):
        for first in range(homes, records, _VISITORS_AT_ONCE):
            length = min(_VISITORS_AT_ONCE, records - first)
            held.append((batch, start + first, length))
            count += length
            if count >= _VISITORS_AT_ONCE:
                yield held
                held, count = [], 0
    if held:
        yield held


def _best(found: np.ndarray) -> np.ndarray:
    found = found[np.lexsort((found["other"], found["cosine"]))[::-1]]
    return found[np.unique(found["rank"], return_index=True)[1]]
