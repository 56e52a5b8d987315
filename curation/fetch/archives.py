"""Read single members of zip, tar and Parquet files, local or remote, without unpacking the rest."""

import bz2
import gzip
import io
import lzma
import shutil
import tarfile
import tempfile
import zipfile
import zlib
from collections.abc import Iterator, Mapping
from compression.zstd import ZstdError
from contextlib import ExitStack, contextmanager
from typing import IO, Any, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq
from fsspec.implementations.local import LocalFileSystem

from curation.errors import CannotDecode
from curation.fetch.failures import failure_of
from curation.fetch.identity import source_id
from curation.fetch.input_policy import check_allowed
from curation.fetch.location import file_system, is_web
from curation.fetch.member import Member
from curation.fetch.parquet_footer import ColumnChunk, column_chunks
from curation.scratch import scratch_file

MEMBER_BYTES = 64 << 30
MEMBERS = 1_000_000
EXPANSION, ALWAYS_BYTES = 200, 64 << 20
"""A member may expand by this factor, or to this size, whichever is more. Video hardly compresses."""
ROW_GROUP_BYTES = 4 << 30
"""Of the videos in one Parquet row group, which may have to be in memory at once."""

_CHUNK_BYTES = 4 << 20
_HEADER_BYTES = 1 << 20
_EXTENDED_HEADERS = (
    tarfile.XHDTYPE,
    tarfile.XGLTYPE,
    tarfile.SOLARIS_XHDTYPE,
    tarfile.GNUTYPE_LONGNAME,
    tarfile.GNUTYPE_LONGLINK,
)
_BLOCK_BYTES = 1 << 16  # of requests to a server: a tar's header and the small sidecars behind it
_STREAM_BYTES = 8 << 20
_COMPRESSED: dict[bytes, Any] = {b"\x1f\x8b\x08": gzip.open, b"BZh": bz2.open, b"\xfd7z": lzma.open}
_DAMAGE = (
    *(zipfile.BadZipFile, tarfile.TarError, pa.ArrowException, zlib.error, lzma.LZMAError, EOFError, ValueError),
    ZstdError,
    RuntimeError,  # zipfile's word for an encrypted member or an unknown compression
)


class Stored(NamedTuple):
    """A regular file in an archive."""

    name: str
    size: int
    packed_size: int
    offset: int | None = None  # in a tar, after decompression


class Archive:
    """An open zip, tar or Parquet file. Its methods raise CannotDecode, and opening it also Forbidden."""

    def __init__(self, kind: str, uri: str) -> None:
        if not is_web(uri):  # a `Guard` checks each connection
            check_allowed(uri)
        self.kind, self.uri = kind, uri
        self.skipped = 0
        """Members that `members` has passed over: links, devices, sparse files."""
        self._stack = ExitStack()
        self._by_name: dict[str, Stored] | None = None
        self._rows: tuple[str, int, int, Iterator[pa.RecordBatch]] | None = None  # column, group, next row in it
        self._chunks: dict[str, list[ColumnChunk]] = {}  # by column
        with self._reading(), ExitStack() as stack:
            self.file = stack.enter_context(_seekable(uri))
            self.size = self.file.seek(0, 2)
            self.file.seek(0)
            if kind == "zip":
                self._zip = zipfile.ZipFile(self.file)
            elif kind == "parquet":
                self.parquet = pq.ParquetFile(self.file, pre_buffer=False, buffer_size=_CHUNK_BYTES)
            else:
                decompress = _COMPRESSED.get(self.file.read(3))
                self.file.seek(0)
                if decompress:  # it cannot skip, so all of it is read, and in large requests
                    self.file = decompress(io.BufferedReader(self.file, _STREAM_BYTES))  # type: ignore[type-var]
            self._stack = stack.pop_all()

    def close(self) -> None:
        self._stack.close()

    def members(self) -> Iterator[Stored]:
        """The regular files of a zip or tar, in their stored order."""
        with self._reading():
            for number, member in enumerate(self._in_zip() if self.kind == "zip" else self._in_tar()):
                if number == MEMBERS:
                    raise CannotDecode("too_large", f"{self.uri}: has more than the limit of {MEMBERS} members")
                yield member

    def read(self, member: Stored, most: int | None = None) -> bytes:
        """A small member, or `most` bytes of any."""
        with self._reading():
            return self._open(member).read(min(member.size, most or member.size))

    def copy(self, name: str, place: Mapping[str, Any], out: IO[bytes]) -> None:
        """Write a member to a file. `place`: its `offset` and `size` in a tar, which spare the search for it."""
        if self.kind == "parquet":
            out.write(self._cell(name))
            return
        member = Stored(name, place["size"], self.size, place["offset"]) if "offset" in place else self._find(name)
        self.check(member)
        if member.size > shutil.disk_usage(tempfile.gettempdir()).free:
            raise CannotDecode("fetch_failed", f"{self.uri}: no room for {name!r} in {tempfile.gettempdir()} (TMPDIR)")
        with self._reading():
            file, left = self._open(member), member.size
            while left:
                if not (chunk := file.read(min(left, _CHUNK_BYTES))):
                    raise EOFError(f"it ends within {name!r}")
                left -= out.write(chunk)

    def content_id(self, name: str) -> str:
        """The `source_id` of a member."""
        if self.kind == "parquet":
            data = self._cell(name)
            return source_id(pa.BufferReader(data), len(data))
        member = self._find(name)
        self.check(member)
        with self._reading():
            file: Any = self._zip.open(name) if member.offset is None else _Part(self.file, member.offset, member.size)
            return source_id(file, member.size)

    def check(self, member: Stored) -> None:
        """Refuse a member by its header."""
        said = f"{self.uri}: {member.name!r} has {member.size} bytes, more than the limit of"
        if member.size > MEMBER_BYTES:
            raise CannotDecode("too_large", f"{said} {MEMBER_BYTES >> 30} GiB")
        if member.size > max(ALWAYS_BYTES, EXPANSION * member.packed_size):
            raise CannotDecode("too_large", f"{said} {EXPANSION} times its compressed size; unpack it first")

    def size_of(self, name: str) -> int | None:
        """Of a video in a Parquet file, which is read for it. None if that fails."""
        try:
            return len(self._cell(name))
        except CannotDecode:
            return None

    def _cell(self, name: str) -> memoryview:
        """The bytes at `COLUMN/ROW` of a Parquet file. Rows that are asked for in order are decoded once."""
        column, _, number = name.rpartition("/")
        metadata = self.parquet.metadata
        if column not in self.parquet.schema_arrow.names or not number.isdecimal() or int(number) >= metadata.num_rows:
            raise CannotDecode("missing", f"{self.uri}: has no {name!r} (COLUMN/ROW)")
        group, row = 0, int(number)
        while row >= metadata.row_group(group).num_rows:
            group, row = group + 1, row - metadata.row_group(group).num_rows
        with self._reading():
            before, self._rows = self._rows, None
            if before and before[:2] == (column, group) and before[2] <= row:
                at, batches = before[2:]
            else:
                at, batches = 0, self._batches(column, group)
            for _ in range(row + 1 - at):
                value = next(batches).column(0)[0]
            self._rows = column, group, row + 1, batches
        value = value["bytes"] if value.is_valid and pa.types.is_struct(value.type) else value
        if not value.is_valid:
            raise CannotDecode("missing", f"{self.uri}: row {number} holds no video")
        return memoryview(value.as_buffer())

    def _batches(self, column: str, group: int) -> Iterator[pa.RecordBatch]:
        if column not in self._chunks:
            self._chunks[column] = column_chunks(self.parquet.metadata, [column, f"{column}.bytes"])
        for chunk in self._chunks[column]:
            if chunk.row_group != group:
                continue
            if chunk.size > ROW_GROUP_BYTES:
                said = f"a row group holds more than the limit of {ROW_GROUP_BYTES >> 30} GiB; write smaller ones"
                raise CannotDecode("too_large", f"{self.uri}: {said}")
            self.check(Stored(f"row group {group}", chunk.size, chunk.compressed_size))
        return iter(self.parquet.iter_batches(1, [group], [column], use_threads=False))

    def _in_zip(self) -> Iterator[Stored]:
        for each in self._zip.infolist():
            if each.external_attr >> 28 == 0o12:  # a symbolic link
                self.skipped += 1
            elif not each.filename.endswith("/"):
                yield Stored(each.filename, each.file_size, each.compress_size)

    def _in_tar(self) -> Iterator[Stored]:
        self.file.seek(0)
        with tarfile.open(fileobj=self.file, mode="r:", tarinfo=_Header) as tar:
            while each := tar.next():
                tar.members.clear()  # type: ignore[attr-defined]
                member = Stored(each.name, each.size, self.size, each.offset_data)
                if each.issparse() or not each.isreg():
                    self.skipped += not each.isdir()
                    continue
                if each.size > self.size:  # to reach the next header, all of it would be decompressed
                    self.check(member)
                yield member
            self.file.seek(tar.offset)
            if self.file.read(tarfile.BLOCKSIZE).strip(b"\0"):  # tarfile takes a damaged header for the end
                raise tarfile.ReadError(f"damaged header at byte {tar.offset}")

    def _find(self, name: str) -> Stored:
        if self._by_name is None:
            self._by_name = {each.name: each for each in self.members()}
        if name not in self._by_name:
            raise CannotDecode("missing", f"{self.uri}: has no member {name!r}")
        return self._by_name[name]

    def _open(self, member: Stored) -> IO[bytes]:
        if member.offset is None:
            return self._zip.open(member.name)
        self.file.seek(member.offset)
        return self.file

    @contextmanager
    def _reading(self) -> Iterator[None]:
        try:
            yield
        except CannotDecode:
            raise
        except (*_DAMAGE, gzip.BadGzipFile) as error:
            raise CannotDecode("damaged_archive", f"{self.uri}: not a readable {self.kind} file ({error})") from error
        except Exception as error:  # HTTP and object stores have their own kinds
            raise failure_of(self.uri, error) from error


class Archives:
    """Keeps the last archive open. Sources come sorted by archive, and opening one reads its whole directory."""

    def __init__(self) -> None:
        self._last: Archive | None = None

    def copy(self, member: Member, place: Mapping[str, Any], path: str) -> None:
        """Write a member to a new file. Raises CannotDecode."""
        if self._last is None or (self._last.kind, self._last.uri) != (member.kind, member.archive):
            self.close()
            self._last = Archive(member.kind, member.archive)
        with open(path, "wb") as out:
            self._last.copy(member.name, place, out)

    def close(self) -> None:
        if self._last is not None:
            self._last.close()
        self._last = None


class _Part:
    """A member of a tar, for `source_id`."""

    def __init__(self, file: IO[bytes], offset: int, size: int) -> None:
        self._file, self._start, self._end = file, offset, offset + size

    def seek(self, offset: int) -> None:
        self._file.seek(self._start + offset)

    def read(self, size: int) -> bytes:
        return self._file.read(min(size, self._end - self._file.tell()))


class _Header(tarfile.TarInfo):
    """tarfile reads an extended header whole, whatever size it claims."""

    def _proc_member(self, tar: tarfile.TarFile) -> Any:
        """tarfile's hook for subclasses, between a header and what follows it."""
        if self.type in _EXTENDED_HEADERS and self.size > _HEADER_BYTES:
            raise ValueError(f"a header is larger than the limit of {_HEADER_BYTES >> 20} MiB")
        return super()._proc_member(tar)  # type: ignore[misc]


@contextmanager
def _seekable(uri: str) -> Iterator[IO[bytes]]:
    """The file; a temporary copy only where a web server cannot send parts of it."""
    fs, path = file_system(uri)
    if isinstance(fs, LocalFileSystem):
        if not fs.isfile(path):  # to open a pipe would wait for its writer
            raise FileNotFoundError(path)
        with open(path, "rb") as local:
            yield local
        return
    with fs.open(path, "rb", block_size=_BLOCK_BYTES, cache_type="readahead") as file:
        if not path.startswith(("http://", "https://")) or _has_ranges(file):
            yield file
            return
    from curation.fetch.download import download

    with scratch_file() as copy:
        download(fs, path, copy.name)
        yield copy


def _has_ranges(file: IO[bytes]) -> bool:
    try:
        file.seek(1)
        file.read(1)
        file.seek(0)
    except ValueError:
        return False
    return True
