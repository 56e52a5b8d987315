"""The embeddings that one model has given the clips of one file of `clips/`, as they are stored."""

import hashlib
import io
import zlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.column_reader import ColumnReader, checked_chunks, naming_damage, open_columns, open_parquet
from curation.dataset.schema import CLIPS
from curation.scorers.embedding.scorer import FRAMES
from curation.storage.storage import Storage
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.scores.score_columns import value_counts
from workers.tasks import stop_if_abandoned

# ----------------------------------------------------------------------------------------------------------------------
# The numbers of a Parquet column of embeddings, read page by page.
#
# Arrow and DuckDB read a column from the start of a row group, which has about 100 MB of embeddings. A page has 1 MB.
# So the few embeddings that a search needs are taken from their pages directly. For a whole file that is faster too,
# because the lists' levels are skipped: the pages' numbers, one after another, are the embeddings that are not null.
#
# Only the layout that Clipmill writes is read here: version 1 data pages of plain half floats, compressed with
# Zstandard. See "Data Pages" in the Parquet format, and Thrift's compact protocol for the headers.

PAGE = np.dtype([("chunk", "<i8"), ("offset", "<i8"), ("size", "<i8"), ("numbers", "<i8"), ("checksum", "<i8")])
"""A page's compressed bytes, by their offset in a chunk, and how many numbers they hold."""

_REQUEST_BYTES = 16 << 20
_CHECKED_BYTES = 4096  # of a page: enough to notice that another file has replaced its own
_LENGTH_BYTES = 4  # before each kind of levels
_NUMBER = np.dtype("<f2")
_KIND, _PLAIN_SIZE, _SIZE, _DATA_HEADER = 1, 2, 3, 5  # fields of a page's header
_ENCODING = 2  # a field of the data header
_DATA_PAGE, _PLAIN = 0, 0
_BOOLEANS, _INTEGERS, _BINARY, _STRUCT = (1, 2), (4, 5, 6), 8, 12  # Thrift's types
_Read = Callable[[int], bytes | memoryview]


class UnexpectedBytes(ValueError):
    """The file is damaged, or has been replaced since its chunks were located."""


class Chunk(NamedTuple):
    """The bytes of the column in one row group."""

    offset: int
    size: int


def is_readable(head: bytes) -> bool:
    """Return whether a chunk that begins with these bytes has pages of the kind that is read here."""
    try:
        _read_header(io.BytesIO(head).read)
    except UnexpectedBytes:
        return False
    return True


def every_page(storage: Storage, name: str, chunks: Sequence[Chunk]) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Yield each page as a `PAGE`, with its numbers. Raises UnexpectedBytes."""
    for number, chunk in enumerate(chunks):
        stream = _Stream(storage, name, chunk)
        while stream.position < chunk.size:
            header = _read_header(stream.read)
            offset = stream.position
            data = stream.read(header[_SIZE])
            numbers = _numbers(data, header[_PLAIN_SIZE])
            yield np.array((number, offset, len(data), len(numbers), _checksum(data)), PAGE), numbers


def numbers_at(
    storage: Storage, name: str, chunks: Sequence[Chunk], pages: np.ndarray, starts: np.ndarray, length: int
) -> np.ndarray:
    """Return `length` numbers from each of the `starts`, which count through all pages. Raises UnexpectedBytes."""
    ends = np.cumsum(pages["numbers"])
    firsts = ends - pages["numbers"]
    first_pages = np.searchsorted(ends, starts, "right")
    last_pages = np.searchsorted(ends, starts + length - 1, "right")  # an embedding can continue on the next page
    found = np.empty((len(starts), length), _NUMBER)

    def copy_from(number: int) -> None:
        page = pages[number]
        data = storage.read_range(name, chunks[page["chunk"]].offset + int(page["offset"]), int(page["size"]))
        if len(data) != page["size"] or _checksum(data) != page["checksum"]:
            raise UnexpectedBytes(name)
        rows = np.flatnonzero((first_pages <= number) & (number <= last_pages))
        own_starts = starts[rows] - firsts[number]
        numbers = _first_numbers(data, min(int(own_starts.max()) + length, int(page["numbers"])))
        for row, start in zip(rows, own_starts, strict=True):
            some = numbers[max(start, 0) : start + length]
            found[row, max(-start, 0) :][: len(some)] = some

    needed: set[int] = set()
    for first, last in zip(first_pages.tolist(), last_pages.tolist(), strict=True):
        needed.update(range(first, last + 1))
    storage.each(copy_from, sorted(needed))
    return found


class _Stream:
    """The bytes of a chunk, fetched in large requests."""

    def __init__(self, storage: Storage, name: str, chunk: Chunk) -> None:
        self._storage, self._name, self._chunk = storage, name, chunk
        self._ahead = memoryview(b"")
        self.position = 0

    def read(self, size: int) -> memoryview:
        if size > len(self._ahead):
            fetched = min(max(size, _REQUEST_BYTES), self._chunk.size - self.position)
            if fetched > len(self._ahead):
                self._ahead = memoryview(
                    self._storage.read_range(self._name, self._chunk.offset + self.position, fetched)
                )
        data, self._ahead = self._ahead[:size], self._ahead[size:]
        self.position += len(data)
        return data


def _checksum(data: bytes | memoryview) -> int:
    return zlib.crc32(data[:_CHECKED_BYTES])


def _numbers(data: memoryview, plain_size: int) -> np.ndarray:
    """Return all numbers of a page. They follow its repetition and definition levels."""
    try:
        plain = pa.decompress(data, plain_size, "zstd")
        start = 0
        for _ in range(2):
            start += _LENGTH_BYTES + int.from_bytes(plain[start : start + _LENGTH_BYTES], "little")
        return np.frombuffer(plain, _NUMBER, offset=start)
    except (OSError, ValueError) as error:
        raise UnexpectedBytes(str(error)) from None


def _first_numbers(data: bytes, count: int) -> np.ndarray:
    """The same for so many, without decompressing the rest."""
    try:
        stream = pa.CompressedInputStream(pa.BufferReader(data), "zstd")
        for _ in range(2):
            stream.read(int.from_bytes(stream.read(_LENGTH_BYTES), "little"))
        return np.frombuffer(stream.read_buffer(count * _NUMBER.itemsize), _NUMBER, count)
    except (OSError, ValueError) as error:
        raise UnexpectedBytes(str(error)) from None


def _read_header(read: _Read) -> dict[int, Any]:
    try:
        header = _read_struct(read)
        is_usual = header[_KIND] == _DATA_PAGE and header[_DATA_HEADER][_ENCODING] == _PLAIN
        if is_usual and min(header[_SIZE], header[_PLAIN_SIZE]) >= 0:
            return header
    except IndexError, KeyError, TypeError:
        pass
    raise UnexpectedBytes("a page has an unknown header")


def _read_struct(read: _Read) -> dict[int, Any]:
    """Return the integers and structs by their fields' numbers."""
    fields: dict[int, Any] = {}
    number = 0
    while head := read(1)[0]:
        step, kind = divmod(head, 16)
        number = number + step if step else _read_signed(read)
        if kind in _INTEGERS:
            fields[number] = _read_signed(read)
        elif kind == _STRUCT:
            fields[number] = _read_struct(read)
        elif kind == _BINARY:
            read(min(_read_unsigned(read), _REQUEST_BYTES))
        elif kind not in _BOOLEANS:
            raise UnexpectedBytes("a page's header has an unknown type")
    return fields


def _read_unsigned(read: _Read) -> int:
    value, shift = 0, 0
    while True:
        has_more, bits = divmod(read(1)[0], 128)
        value |= bits << shift
        if not has_more:
            return value
        shift += 7


def _read_signed(read: _Read) -> int:
    zigzag = _read_unsigned(read)
    return (zigzag >> 1) ^ -(zigzag & 1)


# ----------------------------------------------------------------------------------------------------------------------

EMBEDDING_COLUMNS = ("embedding", "embedding_model")
MODEL_COLUMNS = ("embedding_model", "embedding_error")
LARGE_FILE = 4096
"""From so many embeddings, a file is read by its pages, and can have an index."""
_BATCH_ROWS = 2048
_HEAD_BYTES = 4096
_IDENTIFYING = ("clip_id", "embedding_scored_on")  # with the model, they say what an embedding was computed from


class Batch(NamedTuple):
    """Some rows in ascending order, and their embeddings (clips, frames, dimension)."""

    rows: np.ndarray
    frames: np.ndarray

    @classmethod
    def of_table(cls, clips: pa.Table, model: str) -> Batch:
        """Return those of this model, from the `EMBEDDING_COLUMNS`."""
        is_embedded = pc.and_(pc.equal(clips["embedding_model"], model), clips["embedding"].is_valid())
        rows = np.flatnonzero(np.asarray(is_embedded.fill_null(False)))
        if not len(rows):
            return cls(rows, np.empty((0, FRAMES, 1), np.float16))
        numbers = pc.list_flatten(clips["embedding"].take(rows)).to_numpy()
        return cls(rows, numbers.reshape(len(rows), FRAMES, -1))


def count_models(clips: pa.Table) -> dict[str, int]:
    """Return the number of embeddings by their model, from the `MODEL_COLUMNS`."""
    return value_counts(clips["embedding_model"].cast(pa.string()).filter(clips["embedding_error"].is_null()))


def usual_model(counts: Counter[str]) -> str | None:
    """Return the model that most clips have an embedding of. Only those can be compared with one another."""
    return min(counts, key=lambda name: (-counts[name], name), default=None)


@dataclass(frozen=True)
class EmbeddingFile:
    """It holds no embedding, so it can be sent to a task. Its methods raise DatasetError once those have changed.

    Attributes:
        name: its path in `root`.
        key: identifies its embeddings. It stays when other columns change, and when the file is moved.
        rows: of the file.
        embedded: a bit for each row, which says whether it has an embedding of the model.
        chunks: of the column; none if Arrow has to read it.
        length: the numbers of one clip, if there are chunks.
    """

    root: str
    name: str
    model: str
    key: str
    rows: int
    embedded: np.ndarray
    chunks: tuple[Chunk, ...] = ()
    length: int = 0

    @classmethod
    def open(cls, root: str, name: str, model: str) -> EmbeddingFile:
        """Read its footer and a few narrow columns. Raises SchemaError or OSError."""
        storage = Storage(root)
        with storage.open(name) as source, naming_damage(storage.url(name)):
            clips = ColumnReader(source).read([*MODEL_COLUMNS, *_IDENTIFYING], CLIPS)
            stored = _stored_chunks(source)
            heads = [_head(source, chunk) for chunk in stored]
        has_any = np.asarray(pc.and_(clips["embedding_model"].is_valid(), clips["embedding_error"].is_null()))
        is_embedded = has_any & np.asarray(pc.equal(clips["embedding_model"], model).fill_null(False))
        key = _key(model, clips, is_embedded, stored, heads)
        length = 0
        if is_embedded.sum() == has_any.sum() >= LARGE_FILE and all(map(is_readable, heads)):
            length = _plain_length(stored, is_embedded)
        chunks = tuple(Chunk(each.data_page_offset, each.total_compressed_size) for each in stored if length)
        return cls(root, name, model, key, len(clips), np.packbits(is_embedded), chunks, length)

    @property
    def clips(self) -> int:
        """The number of its embeddings."""
        return int(np.bitwise_count(self.embedded).sum(dtype=np.int64))

    @property
    def is_large(self) -> bool:
        """Whether it has enough of them for an index."""
        return self.clips >= LARGE_FILE

    def batches(self, wanted: np.ndarray | None = None, pages: list[np.ndarray] | None = None) -> Iterator[Batch]:
        """Yield the embeddings, a few hundred or thousand at a time.

        Args:
            wanted: for each row, whether it is. By default all are.
            pages: gets the `PAGE` of each page that is read.
        """
        with self._explaining():
            now = self.reopened()
            for batch in now._from_pages([] if pages is None else pages) if now.chunks else now._from_arrow(wanted):
                stop_if_abandoned()
                if wanted is not None:
                    batch = Batch(batch.rows[wanted[batch.rows]], batch.frames[wanted[batch.rows]])
                if len(batch.rows):
                    yield batch

    def few(self, wanted: np.ndarray, pages: np.ndarray) -> Batch:
        """Return the embeddings of a few rows, from only their pages. `pages`: all that `batches` has given."""
        rows = self._embedded_rows()
        positions = np.flatnonzero(wanted[rows])
        starts = positions * self.length
        with self._explaining():
            numbers = numbers_at(Storage(self.root), self.name, self.chunks, pages, starts, self.length)
        return Batch(rows[positions], numbers.reshape(len(positions), FRAMES, self.length // FRAMES))

    def reopened(self) -> EmbeddingFile:
        """Return the file as it is now. Its chunks move when another column changes."""
        with self._explaining():
            now = EmbeddingFile.open(self.root, self.name, self.model)
        if now.key != self.key:
            raise self._changed()
        return now

    def _embedded_rows(self) -> np.ndarray:
        return np.flatnonzero(np.unpackbits(self.embedded))

    def _from_pages(self, pages: list[np.ndarray]) -> Iterator[Batch]:
        rows, rest = self._embedded_rows(), np.empty(0, np.float16)
        for page, numbers in every_page(Storage(self.root), self.name, self.chunks):
            pages.append(page)
            if len(rest):
                numbers = np.concatenate([rest, numbers])
            clips = min(len(numbers) // self.length, len(rows))
            whole, rest = np.split(numbers, [clips * self.length])
            yield Batch(rows[:clips], whole.reshape(clips, FRAMES, self.length // FRAMES))
            rows = rows[clips:]
        if len(rows) or len(rest):
            raise UnexpectedBytes("its embeddings are not those that `embedding_model` names")

    def _from_arrow(self, wanted: np.ndarray | None) -> Iterator[Batch]:
        rows = np.arange(self.rows) if wanted is None else np.flatnonzero(wanted)
        with open_columns(Storage(self.root), self.name) as file:
            for table in file.batches(EMBEDDING_COLUMNS, CLIPS, _BATCH_ROWS, wanted):
                batch = Batch.of_table(table, self.model)
                yield Batch(rows[batch.rows], batch.frames)
                rows = rows[len(table) :]

    @contextmanager
    def _explaining(self) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError:
            raise self._changed() from None
        except UnexpectedBytes:
            url = Storage(self.root).url(self.name)
            raise DatasetError(f"{url} has changed or is damaged; search again, or run `clipmill verify`") from None

    def _changed(self) -> DatasetError:
        return DatasetError(f"{Storage(self.root).url(self.name)} changed while it was being read; try again")


def _stored_chunks(source: Any) -> list[Any]:
    """Return what the footer says about the column `embedding` in each row group."""
    footer = open_parquet(source)[0].metadata
    for number in range(footer.num_columns):
        if footer.schema.column(number).path.startswith("embedding."):
            return [chunk for (chunk,) in checked_chunks(source, footer, [number])]
    return []


def _head(source: Any, chunk: Any) -> bytes:
    source.seek(chunk.dictionary_page_offset or chunk.data_page_offset)
    return bytes(source.read(min(_HEAD_BYTES, chunk.total_compressed_size)))


def _key(model: str, clips: pa.Table, is_embedded: np.ndarray, stored: list[Any], heads: list[bytes]) -> str:
    """All embeddings would take too long to read. Each chunk's compressed size and first bytes stand for it."""
    sizes = [chunk.total_compressed_size for chunk in stored]
    digest = hashlib.sha256(b"".join([f"{model} {sizes}".encode(), is_embedded.tobytes(), *heads]))
    for name in _IDENTIFYING:
        texts = clips[name].fill_null("").combine_chunks()
        one_list = pa.ListArray.from_arrays([0, len(texts)], texts)
        digest.update(pc.binary_join(one_list, " ")[0].as_buffer())
    return digest.hexdigest()[:32]


def _plain_length(stored: list[Any], is_embedded: np.ndarray) -> int:
    """Return the numbers of one clip, or 0 if the pages' numbers are not just the embeddings of these rows."""
    for chunk in stored:
        is_plain = set(chunk.encodings) <= {"PLAIN", "RLE"} and not chunk.has_dictionary_page
        if not (is_plain and chunk.compression == "ZSTD" and chunk.physical_type == "FIXED_LEN_BYTE_ARRAY"):
            return 0
    nulls = int((~is_embedded).sum())
    numbers = sum(chunk.num_values for chunk in stored) - nulls  # Parquet counts a null as a value
    length, rest = divmod(numbers, int(is_embedded.sum()))
    return 0 if rest or length % FRAMES or length < 0 else length
