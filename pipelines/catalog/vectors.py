"""One vector a clip, and which of them are nearest to another: the pictures' side of `pipelines.catalog.find`.

Every clip is compared: a million take a tenth of a second on one core, which is why no approximate index is kept. What
takes long is to read the embeddings of a large dataset, so their vectors stay in the user's cache folder, a byte a
number, and are mapped into memory as needed. Such a file belongs to the tables that it was made from: where those
change, it is made again.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import repeat
from pathlib import Path
from typing import Any, Protocol

import duckdb
import numpy as np

from curation.decisions.score_table import ScoreTable, connect, view_clips
from curation.scorers.duplicates.groups import clip_vectors
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.snapshot import ClipTable

_TAKES_LONG = 100_000  # clips from which a person is told that vectors are being read
_READ = 1 << 14  # clips at once, each with an embedding of some 5 KB
_COMPARED = 1 << 10  # clips at once: their vectors fit into a core's cache
_SHARE = 1 << 17  # clips that one thread compares
_FRAMES = 3


Clips = ClipTable | ScoreTable


class Nearest(Protocol):
    """What answers."""

    def search(self, vector: np.ndarray, most: int) -> tuple[np.ndarray, np.ndarray]:
        """Places in `scores` and cosines, (most,) or fewer, of the clips nearest to a unit vector (D,)."""
        ...

    def vector(self, place: int) -> np.ndarray | None:
        """The unit vector (D,) of a clip; None if it has none."""
        ...


def model_of(scores: Clips) -> str | None:
    """The model that most clips have an embedding of; only those can be compared with one another."""
    sql = """SELECT embedding_model FROM clips WHERE embedding_error IS NULL AND embedding_model IS NOT NULL
        GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT 1"""
    found = scores.con.execute(sql).fetchall()  # after `fetchone`, DuckDB refuses to register a table
    return str(found[0][0]) if found else None


def vectors_of(scores: Clips, model: str) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Places (N,) and unit vectors (N, D) of the clips with embeddings of this model, piece by piece, in order."""
    # DuckDB reads half floats from Parquet several times as fast as Arrow does.
    sql = f"SELECT place, embedding::FLOAT[] AS embedding {_THERE}"
    with _connection(scores) as con:
        for batch in con.sql(sql, params=[model]).to_arrow_reader(_READ):
            if batch.num_rows:
                numbers = batch["embedding"].flatten().to_numpy(zero_copy_only=False)
                yield batch["place"].to_numpy(), clip_vectors(numbers.reshape(batch.num_rows, _FRAMES, -1))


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
        name: of the dataset, for its file of vectors.
        say: told what takes a while.
    """
    if not scores.files:  # its rows are in memory, and may be others in a minute
        return _Compared(np.concatenate(list(_rows(scores, model))))
    path = _cache() / f"{_key(scores, model, name)}.npy"
    if not path.exists():
        if scores.starts[-1] > _TAKES_LONG:
            say(f"reading the embeddings of {scores.starts[-1]} clips, once until the dataset changes")
        try:
            _keep(path, scores, model)
        except OSError as error:
            say(f"they are read for each search, as they cannot be kept: {error}")
            return _Compared(np.concatenate(list(_rows(scores, model))))
    return _Compared(np.load(path, mmap_mode="r"))


class _Compared:
    """Rows as `_rows` makes them, in order of their places."""

    def __init__(self, rows: np.ndarray) -> None:
        self._rows = rows

    def search(self, vector: np.ndarray, most: int) -> tuple[np.ndarray, np.ndarray]:
        likeness = np.empty(len(self._rows), np.float32)
        with ThreadPoolExecutor(os.cpu_count()) as pool:
            list(pool.map(self._compare, repeat(vector), repeat(likeness), range(0, len(likeness), _SHARE)))
        best = np.sort(np.argpartition(-likeness, min(most, len(likeness) - 1))[:most])
        best = best[np.argsort(-likeness[best], kind="stable")]
        return self._rows["place"][best].astype(np.int64), likeness[best]

    def _compare(self, vector: np.ndarray, likeness: np.ndarray, start: int) -> None:
        """Write the cosines of one thread's share."""
        numbers = np.empty((_COMPARED, len(vector)), np.float32)
        for at in range(start, min(start + _SHARE, len(likeness)), _COMPARED):
            rows, out = self._rows[at : at + _COMPARED], likeness[at : at + _COMPARED]
            numbers[: len(rows)] = rows["codes"]
            np.vecdot(numbers[: len(rows)], vector, out=out)
            out *= rows["scale"]

    def vector(self, place: int) -> np.ndarray | None:
        low, high = 0, len(self._rows)
        while low < high:  # numpy's search would read every place first
            middle = (low + high) // 2
            low, high = (middle + 1, high) if self._rows["place"][middle] < place else (low, middle)
        if low == len(self._rows) or self._rows["place"][low] != place:
            return None
        return np.asarray(self._rows["codes"][low] * self._rows["scale"][low], np.float32)


def _rows(scores: Clips, model: str) -> Iterator[np.ndarray]:
    """`vectors_of` as rows of `place`, `scale` and `codes`, whose product is the vector."""
    for places, vectors in vectors_of(scores, model):
        rows = np.empty(len(places), [("place", "<u4"), ("scale", "<f4"), ("codes", "i1", vectors.shape[1:])])
        codes = np.rint(vectors * (127 / np.maximum(np.abs(vectors).max(axis=1, keepdims=True), 1e-12)))
        rows["place"], rows["codes"] = places, codes
        rows["scale"] = 1 / np.maximum(np.linalg.norm(codes, axis=1), 1e-12)  # unit vectors again
        yield rows


def _keep(path: Path, scores: Clips, model: str) -> None:
    """Write the rows as an array of numpy's, in place of those of the dataset as it was. Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True)
    for old in path.parent.glob(f"{path.name.partition('-')[0]}-*"):
        old.unlink(missing_ok=True)
    with _connection(scores) as con:
        (count,) = con.execute(f"SELECT count(*) {_THERE}", [model]).fetchone() or (0,)
    unfinished = path.with_suffix(f".{os.getpid()}")
    try:
        with open(unfinished, "wb") as file:
            for number, rows in enumerate(_rows(scores, model)):
                if not number:
                    header: dict[str, Any] = {"descr": np.lib.format.dtype_to_descr(rows.dtype)}
                    np.lib.format.write_array_header_1_0(file, header | {"fortran_order": False, "shape": (count,)})
                file.write(rows.tobytes())
        unfinished.replace(path)
    finally:
        unfinished.unlink(missing_ok=True)


def _cache() -> Path:
    root = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(root) / "clipmill" / "search"


def _key(scores: Clips, model: str, name: str) -> str:
    """The dataset's part, by which older files of it are known, and that of its tables."""
    files = [(path, os.stat(path).st_mtime_ns, os.stat(path).st_size) for path in scores.files]
    return f"{_digest(_place(name))}-{_digest(json.dumps([model, files]))}"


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
