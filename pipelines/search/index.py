"""The search index: for each large file of `clips/`, its compressed embeddings and where its pages are.

    cache/search/VERSION-KEY.arrow

KEY is that of the `EmbeddingFile`, so an index is only ever found for the embeddings that it was made of. Each file
has its own quantizer. A change therefore costs only the files whose embeddings it changes, and nothing of a removed
video stays behind. An index is an Arrow file of plain arrays, and may be deleted at any time.
"""

import json
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import IO, NamedTuple

import numpy as np
import pyarrow as pa

from curation.dataset.column_reader import SchemaError, open_columns
from curation.dataset.schema import CLIPS
from curation.plural import plural
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import Dataset, DatasetError, is_compacted
from pipelines.catalog.tables.tasks import over_parts
from pipelines.search.quantizer import Arrays, Codes, Quantizer
from pipelines.store.embedding_file import (
    MODEL_COLUMNS,
    PAGE,
    Batch,
    EmbeddingFile,
    count_models,
    usual_model,
)

FOLDER = "cache/search"
EXACT_UP_TO = 20_000
"""A dataset with up to so many embeddings has no index."""
_VERSION = 1
_SAMPLED = 8192  # clips that a file's axes are fitted to
_ENCODED_AT_ONCE = 4096
_PROGRESS_S = 10.0
_KEPT_BYTES = 1 << 30  # of indexes from an object store, in each process
_IDLE_S = 600.0  # after which such an index gives way to another


class Index(NamedTuple):
    """The index of one file.

    Attributes:
        rows: those of the file that have codes, in order.
        pages: as `EmbeddingFile.batches` gives them.
    """

    quantizer: Quantizer
    codes: Codes
    rows: np.ndarray
    pages: np.ndarray


def update_index(dataset: Dataset, *, create: bool = True) -> None:
    """Delete the indexes of embeddings that are gone, and build those that are missing. The tables are locked.

    `create`: whether a dataset that has no index at all gets one.
    """
    storage = dataset.storage
    with as_listed():
        storage.remove_leftovers(FOLDER)
        stored = storage.list(FOLDER)
        if not (create or stored):
            return
        names = [f"clips/{name}" for name in dataset.part_files("clips") if is_compacted(name)]
        counts = Counter[str]()
        for some in over_parts(_count_models, names, storage.uri, step="counting embeddings"):
            counts.update(some)
    files: list[EmbeddingFile] = []
    if (model := usual_model(counts)) and counts[model] > EXACT_UP_TO:
        files = worth_indexing(list(over_parts(_open, names, storage.uri, model, step="checking embeddings")))
    if outdated := set(stored).difference(map(_name, files)):
        storage.remove_all([f"{FOLDER}/{name}" for name in sorted(outdated)])
    with suppress(DatasetError, SchemaError):  # a damaged file must not stop a removal; a search will name it
        build_indexes(storage, without_index(storage, files))


def worth_indexing(files: Sequence[EmbeddingFile]) -> list[EmbeddingFile]:
    """Return those of a dataset's files that are to have an index."""
    if sum(file.clips for file in files) <= EXACT_UP_TO:
        return []
    return [file for file in files if file.is_large]


def without_index(storage: Storage, files: Sequence[EmbeddingFile]) -> list[EmbeddingFile]:
    """Return those that have none in this dataset."""
    stored = set(storage.list(FOLDER)) if files else set()
    return [file for file in files if _name(file) not in stored]


def build_indexes(
    storage: Storage, files: Sequence[EmbeddingFile], say: Callable[[str], None] = lambda line: None
) -> None:
    """Store the index of each file in this dataset. Raises OSError, at once if the dataset is read-only."""
    if not files:
        return
    probe = f"{FOLDER}/{uuid.uuid4().hex}"
    storage.write(probe, b"")
    storage.remove(probe)
    say(f"building the search index of {plural(sum(file.clips for file in files), 'clip')}")
    said_at = time.monotonic()
    for done, _ in enumerate(over_parts(_build, files, storage.uri, step="building the search index"), 1):
        if time.monotonic() > said_at + _PROGRESS_S:
            say(f"search index: {done} of {plural(len(files), 'file')}")
            said_at = time.monotonic()


def read_index(storage: Storage, file: EmbeddingFile) -> Index | None:
    """Return a file's index; None if there is none. A damaged one is deleted, so that it is built again."""
    name = f"{FOLDER}/{_name(file)}"
    try:
        data = pa.memory_map(storage.path(name)) if storage.is_local else _fetched.get(storage, name)
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return None
    try:
        arrays = _read_arrays(data)
        codes = Codes(*(arrays[field] for field in Codes._fields))
        rows = np.flatnonzero(np.unpackbits(arrays["rows"]))
        return Index(Quantizer.of_arrays(arrays), codes, rows, arrays["pages"].view(PAGE))
    except OSError, ValueError, LookupError, TypeError, pa.ArrowException:
        _fetched.forget(storage, name)
        with suppress(OSError):
            storage.remove(name)
        return None


def _name(file: EmbeddingFile) -> str:
    return f"{_VERSION}-{file.key}.arrow"


def _count_models(name: str, root: str) -> dict[str, int]:
    with open_columns(Storage(root), name) as file:
        return count_models(file.read(MODEL_COLUMNS, CLIPS))


def _open(name: str, root: str, model: str) -> EmbeddingFile:
    return EmbeddingFile.open(root, name, model)


def _build(file: EmbeddingFile, root: str) -> None:
    """A task. It reads the embeddings twice, so that it need not hold them."""
    stride = -(-file.clips // _SAMPLED)
    sample, seen = [], 0
    for batch in file.batches():
        sample.append(batch.frames[-seen % stride :: stride].copy())
        seen += len(batch.rows)
    if not seen:
        return
    quantizer = Quantizer.fit(np.concatenate(sample))
    has_codes, pages, pieces = np.zeros(file.rows, bool), list[np.ndarray](), []
    for batch in _larger_batches(file.batches(pages=pages)):
        has_codes[batch.rows] = True
        pieces.append(quantizer.encode(batch.frames))
    codes = Codes(*(np.concatenate(arrays, axis=-1) for arrays in zip(*pieces, strict=True)))
    places = {"rows": np.packbits(has_codes), "pages": np.array(pages, PAGE).view("<i8")}
    storage, name = Storage(root), f"{FOLDER}/{_name(file)}"
    with storage.new_file(name) as out:
        _write_arrays(out, {**quantizer.arrays(), **codes._asdict(), **places})
    try:
        file.reopened()
    except DatasetError:  # a search holds no lock, and a video may have been removed meanwhile
        storage.remove(name)
        raise


def _larger_batches(batches: Iterable[Batch]) -> Iterator[Batch]:
    held: list[Batch] = []
    for batch in batches:
        held.append(batch)
        if sum(len(each.rows) for each in held) >= _ENCODED_AT_ONCE:
            yield Batch(*map(np.concatenate, zip(*held, strict=True)))
            held = []
    if held:
        yield Batch(*map(np.concatenate, zip(*held, strict=True)))


def _write_arrays(out: IO[bytes], arrays: Arrays) -> None:
    """Write a table of one row, in which each array is a list. Their shapes are in its metadata."""
    columns = {name: pa.LargeListArray.from_arrays([0, each.size], each.ravel()) for name, each in arrays.items()}
    table = pa.table(columns, metadata={name: json.dumps(each.shape) for name, each in arrays.items()})
    with pa.ipc.new_file(out, table.schema) as writer:
        writer.write_table(table)


def _read_arrays(data: pa.NativeFile | pa.Buffer) -> Arrays:
    """The inverse, without a copy."""
    batch = pa.ipc.open_file(data).get_batch(0)
    batch.validate(full=True)
    arrays = {}
    for name in batch.schema.names:
        arrays[name] = batch[name].values.to_numpy().reshape(json.loads(batch.schema.metadata[name.encode()]))
    return arrays


class _Fetched:
    """Indexes from object stores. Every search reads all in turn, so one that is in use never gives way to another."""

    def __init__(self) -> None:
        self._kept: dict[str, tuple[pa.Buffer, float]] = {}
        self._lock = threading.Lock()

    def get(self, storage: Storage, name: str) -> pa.Buffer:
        url = storage.url(name)
        known = self._kept.get(url)
        data = known[0] if known else arrow_file(storage.read(name)).read_buffer()
        with self._lock:
            now = time.monotonic()
            others = {key: each for key, each in self._kept.items() if key != url}
            if _size(others.values()) + data.size > _KEPT_BYTES:
                others = {key: each for key, each in others.items() if now - each[1] < _IDLE_S}
            if _size(others.values()) + data.size <= _KEPT_BYTES:
                others[url] = data, now
            self._kept = others
        return data

    def forget(self, storage: Storage, name: str) -> None:
        with self._lock:
            self._kept.pop(storage.url(name), None)


def _size(kept: Iterable[tuple[pa.Buffer, float]]) -> int:
    return sum(data.size for data, _ in kept)


_fetched = _Fetched()
