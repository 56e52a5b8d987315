"""Open a list: tell its kind by its content and its name, decompress it, and find the encoding of its text."""

import gzip
import io
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO, Any, cast

from curation.lists.text import encoding_of, is_unicode

_JSON = ("json", "jsonl", "ndjson")
_PLAYLISTS = ("m3u", "m3u8")
_WORKBOOKS = ("xlsx", "xlsm", "xlsb", "xls", "ods")
SUFFIXES = frozenset(("csv", "tsv", "tab", "txt", "parquet", *_JSON, *_PLAYLISTS, *_WORKBOOKS))
"""Of lists; `.gz` may follow."""

_SAMPLE_BYTES = 1 << 16  # by which the encoding is recognised


class ListError(ValueError):
    """A list that cannot be read, or could be read in two ways. One line: its name, the place in it, the way out."""


def suffix_of(name: str) -> str:
    """`films/new.CSV.gz` -> `csv`; nothing for a name that is not a list's."""
    parts = name.lower().rpartition("/")[2].removesuffix(".gz").split(".")
    return parts[-1] if len(parts) > 1 and parts[-1] in SUFFIXES else ""


@contextmanager
def open_list(
    file: IO[bytes], name: str, say: Callable[[str], None], page: str | None = None, most_bytes: int | None = None
) -> Iterator[tuple[str, Any]]:
    """The kind of a list, and its decompressed bytes (parquet, workbook) or its text (json, playlist, text)."""
    head, suffix = file.read(4), suffix_of(name)
    file.seek(0)
    if head.startswith(b"\x1f\x8b"):
        most_bytes = most_bytes or expanded_limit(file.seek(0, io.SEEK_END))
        file.seek(0)
        try:
            expanded = cast(IO[bytes], gzip.GzipFile(fileobj=file))
            _check_whole(Limited(expanded, suffix in _JSON, most_bytes))
            with open_list(expanded, name, say, page, most_bytes) as inside:
                yield inside
        except TooLarge as error:
            raise ListError(f"{name}: {error}") from None
        except (EOFError, OSError, zlib.error) as error:
            raise ListError(f"{name}: not a whole gzip file ({error})") from None
    elif head == b"PAR1" or suffix == "parquet":
        yield "parquet", file
    elif head in (b"PK\x03\x04", b"\xd0\xcf\x11\xe0") or suffix in _WORKBOOKS:
        yield "workbook", file
    else:
        try:
            limited = io.BufferedReader(Limited(file, suffix in _JSON), 1 << 16)
            with _decoded(limited, name, say, page) as text:
                yield "json" if suffix in _JSON else "playlist" if suffix in _PLAYLISTS else "text", text
        except UnicodeError as error:
            raise ListError(f"{name}: not a readable list ({error})") from None
        except TooLarge as error:
            raise ListError(f"{name}: {error}") from None


def _check_whole(file: Limited) -> None:
    """Meet the limits at the speed of decompression, which is many times that of parsing."""
    while file.read(1 << 20):
        pass
    file.seek(0)


def _decoded(file: IO[bytes], name: str, say: Callable[[str], None], page: str | None) -> io.TextIOWrapper:
    """`page`: the encoding, if the list is not Unicode."""
    head = file.read(_SAMPLE_BYTES)
    file.seek(0)
    # A long list may begin with any number of ASCII lines, which say nothing of its encoding.
    telling = ((number, line) for number, line in enumerate(file, 1) if not line.isascii() or b"\0" in line)
    number, line = next(telling, (0, b""))
    sample = head if line in head else line + file.read(_SAMPLE_BYTES)
    encoding = encoding_of(sample, page)
    if line and not (is_unicode(encoding) or page):
        shown = line.decode(encoding, "replace").strip()[:60]
        way_out = "If that is wrong, save the list as UTF-8"
        say(f"{name}, line {number}: not UTF-8; read as {encoding}, it says {shown!r}. {way_out}")
    file.seek(0)
    return io.TextIOWrapper(file, encoding, newline="")


# ----------------------------------------------------------------------------------------------------------------------
# Size limits of lists, enforced while they are read, so that a small compressed file cannot fill the memory.

LINE_BYTES = 16 << 20
JSON_BYTES = 512 << 20
"""Of a list that is one JSON array, which is parsed whole."""
EXPANSION, ALWAYS_BYTES = 200, 256 << 20
"""Compressed data may expand by this factor, or to this size, whichever is more."""
EMPTY_LINES = 2_000_000  # a spreadsheet may save all of its 1,048,576 rows
_SHORT_LINE_BYTES = 16  # longer empty lines cost no more than rows do
_NO_CONTENT = b' \t\r\n,;|"\0'
WIDEST = 50_000
"""Columns of a list. A spreadsheet has 16,384."""


class TooLarge(ValueError):
    """The message names the limit."""


def expanded_limit(compressed_bytes: int) -> int:
    return max(ALWAYS_BYTES, EXPANSION * compressed_bytes)


def check_width(columns: int, name: str) -> None:
    """Raise ListError for a list with too many columns."""
    if columns > WIDEST:
        raise ListError(f"{name}: has more than the limit of {WIDEST:,} columns; save only those that you need")


class Limited(io.RawIOBase):
    """A text file whose reads raise TooLarge. Closing it leaves the file open."""

    def __init__(self, file: IO[bytes], is_json: bool, most_bytes: int | None = None) -> None:
        """`most_bytes`: of a file that is being decompressed."""
        self._file, self._most_bytes = file, most_bytes
        self._is_array = is_json and file.read(4096).lstrip(b"\xef\xbb\xbf\xff\xfe\0 \t\r\n").startswith(b"[")
        self.seek(0)

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._file.tell()

    def seek(self, offset: int, whence: int = 0) -> int:
        self._line_bytes = self._empty_lines = 0
        return self._file.seek(offset, whence)

    def readinto(self, buffer: Any) -> int:
        data = self._file.read(min(len(buffer), 1 << 20))
        buffer[: len(data)] = data
        line_end = max(data.rfind(b"\n"), data.rfind(b"\r"))
        self._line_bytes = len(data) + (self._line_bytes if line_end < 0 else -line_end - 1)
        lines = max(data.count(b"\n"), data.count(b"\r"))
        if lines * _SHORT_LINE_BYTES > len(data):
            self._empty_lines += max(0, lines - len(data.translate(None, _NO_CONTENT)))  # at least so many
        if self._empty_lines > EMPTY_LINES:
            raise TooLarge(f"has more than the limit of {EMPTY_LINES:,} empty lines; delete them")
        if self._is_array and self.tell() > JSON_BYTES:
            raise TooLarge(f"a JSON array is limited to {JSON_BYTES >> 20} MiB; save it as JSON Lines or Parquet")
        if not self._is_array and self._line_bytes > LINE_BYTES:
            raise TooLarge(f"has a line that is longer than the limit of {LINE_BYTES >> 20} MiB")
        if self._most_bytes is not None and self.tell() > self._most_bytes:
            raise TooLarge(f"expands to more than the limit of {EXPANSION} times its size; decompress it first")
        return len(data)
