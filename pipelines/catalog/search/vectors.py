"""The embeddings of the clips, and which of them best match a query: the images' side of `find`.

Every clip is compared: that is fast enough, so no approximate index is kept. What takes long is to read the embeddings
of a large dataset, so their vectors stay in the user's cache folder, a byte a number, and are mapped into memory as
needed. There is one such file for each file of `clips/`. It is made by a task, and made again when that file's
embeddings change.
"""

from __future__ import annotations

import hashlib
import os
import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import chain
from pathlib import Path
from typing import NamedTuple, Protocol

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.decisions.score_table import ScoreTable, connect, view_clips
from curation.scorers.concepts.classifier import Classifier, probability
from curation.scorers.duplicates.groups import clip_vectors
from curation.scorers.embedding.scorer import FRAMES
from pipelines.catalog.dataset import Dataset, DatasetError, is_compacted
from pipelines.catalog.queries.snapshot import ClipTable
from workers.tasks import each, in_threads, threads

_TAKES_LONG = 100_000  # clips from which a person is told that vectors are being read
_READ = 1 << 12  # clips at once, each with an embedding of some 5 KB
_COMPARED = 1 << 7  # clips at once: their vectors fit into a core's cache
_HELD = 64  # files of vectors that stay mapped
_PROGRESS_S = 10.0
_DECIDE_VECTORS = ("clip_id", "correction", "embedding", "embedding_model", "embedding_scored_on")
_HASHED = 1 << 16  # bytes of a chunk of embeddings; the other columns say what they were computed from
_FORMAT = "frames"  # in the names of the files: earlier releases kept one vector a clip
_Score = Callable[[np.ndarray], np.ndarray]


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


def model_of(scores: Clips) -> str | None:
    """The model that most clips have an embedding of; only those can be compared with one another."""
    sql = """SELECT embedding_model FROM clips WHERE embedding_error IS NULL AND embedding_model IS NOT NULL
        GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT 1"""
    found = scores.con.execute(sql).fetchall()  # after `fetchone`, DuckDB refuses to register a table
    return str(found[0][0]) if found else None


def vectors_of(scores: Clips, model: str) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Places (N,) and unit vectors (N, D) of the clips with embeddings of this model, piece by piece, in order."""
    return ((places, clip_vectors(frames)) for places, frames in _frames_of(scores, model))


def _frames_of(scores: Clips, model: str) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """The same with the embeddings (N, 3, D) of their frames."""
    # DuckDB reads half floats from Parquet several times as fast as Arrow does.
    sql = f"SELECT place, embedding::FLOAT[] AS embedding {_THERE}"
    with _connection(scores) as con:
        for batch in con.sql(sql, params=[model]).to_arrow_reader(_READ):
            if batch.num_rows:
                numbers = batch["embedding"].flatten().to_numpy(zero_copy_only=False)
                yield batch["place"].to_numpy(), numbers.reshape(batch.num_rows, FRAMES, -1)


_THERE = "FROM clips WHERE embedding_model = ? AND embedding IS NOT NULL"


@contextmanager
def _connection(scores: Clips) -> Iterator[duckdb.DuckDBPyConnection]:
    """One of its own where the clips are files: the dataset can be asked, and closed, while they are read."""
    if not scores.files:
        yield scores.con
        return
    with closing(connect()) as con:
        view_clips(con, scores.files)
        yield con


def nearest(scores: Clips, model: str, name: str, say: Callable[[str], None]) -> Nearest:
    """What finds the clips of this model that are like a vector.

    Args:
        name: of the dataset, for its files of vectors.
        say: told what takes a while.
    """
    if not scores.files:  # its rows are in memory, and may be others in a minute
        return _Compared([_Part(0, rows) for rows in _rows(scores, model)])
    return _Compared(_cached_parts(scores.files, scores.starts, model, name, say))


def keep_vectors(path: str, model: str, name: str) -> None:
    """Put the vectors of a local, compacted file of `clips/` into the cache, as the first search would."""
    _cached_parts([path], np.array([0, pq.read_metadata(path).num_rows]), model, name, lambda line: None)


class Rounded(NamedTuple):
    """Some clips' embeddings as a search compares them, so that a concept has the values that Browse shows."""

    rows: np.ndarray

    @classmethod
    def of_file(cls, path: str, model: str, name: str) -> Rounded:
        """Those of a local file of the dataset `name`: from the cache if it has them."""
        try:
            return cls(np.asarray(np.load(_cache_file(path, model, name), mmap_mode="r")))
        except (OSError, ValueError):
            return cls(_rows_of_file(path, model))

    @classmethod
    def of_table(cls, clips: pa.Table, model: str) -> Rounded:
        """Those of the columns `embedding` and `embedding_model`."""
        is_embedded = pc.and_(pc.equal(clips["embedding_model"], model), clips["embedding"].is_valid()).fill_null(False)
        places = np.flatnonzero(np.asarray(is_embedded))
        if not len(places):
            return cls(np.empty(0, _row_type(1)))
        numbers = pc.list_flatten(clips["embedding"].take(places)).to_numpy().astype(np.float32)
        return cls(_rounded(places, numbers.reshape(len(places), FRAMES, -1)))

    @property
    def places(self) -> np.ndarray:
        """The rows of the clips that have an embedding of the model."""
        return np.asarray(self.rows["place"])

    def frames(self, place: int) -> np.ndarray | None:
        """As `Nearest.frames`."""
        return _Compared([_Part(0, self.rows)]).frames(place)

    def probabilities(self, classifier: Classifier) -> np.ndarray:
        """One for each of `places`."""
        return probability(classifier.logits(_products(self.rows, classifier.weights)))


def _cached_parts(
    files: Sequence[str], starts: np.ndarray, model: str, name: str, say: Callable[[str], None]
) -> list[_Part]:
    cached = [_cache_file(path, model, name) for path in files]
    missing = [number for number, path in enumerate(cached) if not path.exists()]
    clips = int(np.diff(starts)[missing].sum())
    if clips > _TAKES_LONG:
        say(f"reading the embeddings of {clips} clips, once until they change")
    # Copies, such as the files of corrected clips, are on this machine only.
    shared = [number for number in missing if Path(files[number]).parent.name == "clips"]
    own = sorted(set(missing).difference(shared))
    made = chain(
        each(_rows_of_file, ((files[number], model) for number in shared)),
        (_rows_of_file(files[number], model) for number in own),
    )
    parts = [_Part(int(start), path) for start, path in zip(starts, cached, strict=False)]
    failure, said_at = None, time.monotonic()
    for done, (number, rows) in enumerate(zip([*shared, *own], made, strict=True), 1):
        try:
            _keep(cached[number], rows)
        except OSError as error:
            parts[number], failure = parts[number]._replace(source=rows), error
        if time.monotonic() > said_at + _PROGRESS_S:
            say(f"embeddings: {done} of {len(missing)} files")
            said_at = time.monotonic()
    if failure:
        say(f"they are read for each search, as they cannot be kept: {failure}")
    elif missing:
        _delete_outdated(_digest(_place(name)), cached)
    return parts


class _Part(NamedTuple):
    """Rows as `_rows` makes them, or their file. Their places count from `start`."""

    start: int
    source: np.ndarray | Path

    def rows(self) -> np.ndarray:
        """A file is mapped for one use: thousands would exhaust the process's file descriptors."""
        if not isinstance(self.source, Path):
            return self.source
        try:
            return np.asarray(np.load(self.source, mmap_mode="r"))
        except FileNotFoundError:
            raise DatasetError("the clips or their search index have changed; search again") from None


class _Compared:
    """Parts in order of their places."""

    def __init__(self, parts: Sequence[_Part]) -> None:
        # Once mapped, a file can be deleted, so a few are held.
        self._parts = [part._replace(source=part.rows()) for part in parts] if len(parts) <= _HELD else parts

    def search(self, vector: np.ndarray, most: int) -> tuple[np.ndarray, np.ndarray]:
        return self._highest(lambda rows: _products(rows, vector).sum(axis=1) * rows["mean_scale"], most)

    def most_probable(self, classifier: Classifier, most: int) -> tuple[np.ndarray, np.ndarray]:
        places, logits = self._highest(lambda rows: classifier.logits(_products(rows, classifier.weights)), most)
        return places, probability(logits)

    def _highest(self, score: _Score, most: int) -> tuple[np.ndarray, np.ndarray]:
        found = [(np.empty(0, np.int64), np.empty(0, np.float32))]
        for best in in_threads(_highest_in, ((part, score, most) for part in self._parts), threads()):
            found.append(best)
            if sum(len(places) for places, _ in found) > 2 * most:
                found = [_best(found, most)]
        return _best(found, most)

    def vector(self, place: int) -> np.ndarray | None:
        frames = self.frames(place)
        return None if frames is None else clip_vectors(frames[None])[0]

    def frames(self, place: int) -> np.ndarray | None:
        for part in reversed([part for part in self._parts if part.start <= place]):
            rows = part.rows()
            at = bisect_left(rows["place"], place - part.start)  # numpy's search would read every place first
            if at < len(rows) and rows["place"][at] == place - part.start:
                return np.asarray(rows["codes"][at] * rows["scales"][at, :, None], np.float32)
            if at:
                break
        return None


def _products(rows: np.ndarray, vector: np.ndarray) -> np.ndarray:
    """(clips, frames): the product of each frame's embedding with a vector."""
    numbers = np.empty((_COMPARED, FRAMES, len(vector)), np.float32)
    products = np.empty((len(rows), FRAMES), np.float32)
    for at in range(0, len(rows), _COMPARED):
        codes = rows["codes"][at : at + _COMPARED]
        numbers[: len(codes)] = codes
        np.vecdot(numbers[: len(codes)], vector, out=products[at : at + _COMPARED])
    return np.asarray(products * rows["scales"])


def _highest_in(part: _Part, score: _Score, most: int) -> tuple[np.ndarray, np.ndarray]:
    """The places and scores of at least the `most` highest, in no order."""
    rows = part.rows()
    values = score(rows)
    best = np.flatnonzero(values >= (np.partition(values, -most)[-most] if len(rows) > most else -np.inf))
    return rows["place"][best].astype(np.int64) + part.start, values[best]


def _best(found: Sequence[tuple[np.ndarray, np.ndarray]], most: int) -> tuple[np.ndarray, np.ndarray]:
    """The nearest first; of equal ones, the earlier in the list."""
    places, likeness = map(np.concatenate, zip(*found, strict=True))
    order = np.argsort(-likeness, kind="stable")[:most]
    return places[order], likeness[order]


def _rows(scores: Clips, model: str) -> Iterator[np.ndarray]:
    return (_rounded(places, frames) for places, frames in _frames_of(scores, model))


def _rounded(places: np.ndarray, frames: np.ndarray) -> np.ndarray:
    """A row for each clip. `codes` times `scales` are the frames; their sum times `mean_scale` is a unit vector."""
    rows = np.empty(len(places), _row_type(frames.shape[2]))
    scales = np.maximum(np.abs(frames).max(axis=2, keepdims=True), 1e-12) / 127
    codes = np.rint(frames / scales)
    rows["place"], rows["codes"], rows["scales"] = places, codes, scales[..., 0]
    rows["mean_scale"] = 1 / np.maximum(np.linalg.norm((codes * scales).sum(axis=1), axis=1), 1e-12)
    return rows


def _row_type(numbers: int) -> np.dtype:
    scales = [("scales", "<f4", (FRAMES,)), ("mean_scale", "<f4")]
    return np.dtype([("place", "<u4"), *scales, ("codes", "i1", (FRAMES, numbers))])


def _rows_of_file(path: str, model: str) -> np.ndarray:
    """A task: `_rows` of one file of `clips/`."""
    with closing(connect(threads=threads())) as con:
        view_clips(con, [path])
        pieces = list(_rows(ClipTable(con, [], np.zeros(0)), model))
    return np.concatenate(pieces) if pieces else np.empty(0, _row_type(1))


def _keep(path: Path, rows: np.ndarray) -> None:
    """Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True)
    unfinished = path.with_suffix(f".{os.getpid()}")
    try:
        with open(unfinished, "wb") as file:
            np.save(file, rows)
        unfinished.replace(path)
    finally:
        unfinished.unlink(missing_ok=True)


def _delete_outdated(prefix: str, current: Sequence[Path]) -> None:
    """Delete all other vectors of the dataset, except those of the compacted files that a sample leaves out."""
    names = {path.name for path in current}
    stems = {name.rpartition("-")[0] for name in names}
    for path in _cache().glob(f"{prefix}-*"):
        stem = path.name.rpartition("-")[0]
        is_left_out = stem not in stems and is_compacted(f"{stem.removeprefix(f'{prefix}-')}.parquet")
        if not is_left_out and path.name.partition(".")[0] + ".npy" not in names:
            path.unlink(missing_ok=True)


def _cache() -> Path:
    root = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(root) / "clipmill" / "search"


def _cache_file(path: str, model: str, name: str) -> Path:
    return _cache() / f"{_digest(_place(name))}-{Path(path).stem}-{_key(path, model)}.npy"


def _key(path: str, model: str) -> str:
    """Of a file's embeddings, without reading them all: it stays when other columns change, as by deduplication."""
    metadata, digest = pq.read_metadata(path), hashlib.sha256(f"{_FORMAT} {model}".encode())
    columns = [metadata.schema.column(number).path.partition(".")[0] for number in range(metadata.num_columns)]
    with open(path, "rb") as file:
        for group in map(metadata.row_group, range(metadata.num_row_groups)):
            for chunk, column in ((group.column(n), name) for n, name in enumerate(columns) if name in _DECIDE_VECTORS):
                if column != "embedding" and chunk.statistics and chunk.statistics.null_count == group.num_rows:
                    continue  # as if it were absent: an older file gets such columns with its first concept
                file.seek(chunk.dictionary_page_offset or chunk.data_page_offset)
                size = chunk.total_compressed_size
                digest.update(b"%d" % size + file.read(min(size, _HASHED) if column == "embedding" else size))
    return digest.hexdigest()[:16]


def _place(name: str) -> str:
    """One spelling for every way to name a dataset."""
    return os.path.realpath(Dataset(name).storage.base)


def _digest(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()[:16]


def delete_cached(dataset: Dataset) -> None:
    """Delete a dataset's files of vectors. Earlier releases named them after the path as it was typed."""
    place = _place(str(dataset))
    for name in {place, str(dataset), os.path.relpath(place)}:
        for path in _cache().glob(f"{_digest(name)}-*"):
            path.unlink(missing_ok=True)
