"""The numbers of a Parquet column of embeddings, read page by page.

Arrow and DuckDB read a column from the start of a row group, which has about 100 MB of embeddings. A page has 1 MB.
So the few embeddings that a search needs are taken from their pages directly. For a whole file that is faster too,
because the lists' levels are skipped: the pages' numbers, one after another, are the embeddings that are not null.

Only the layout that Clipmill writes is read here: version 1 data pages of plain half floats, compressed with Zstandard.
See "Data Pages" in the Parquet format, and Thrift's compact protocol for the headers.
"""

import io
import zlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

from curation.storage.storage import Storage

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
    except (IndexError, KeyError, TypeError):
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
