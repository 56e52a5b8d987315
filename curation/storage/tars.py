"""Tars: the files of `media/`, shards and latents. The same members always give the same bytes."""

import tarfile
from collections.abc import Callable, Collection, Iterator
from typing import IO, Any, Self, cast

from curation.storage.storage import Storage

BLOCK = tarfile.BLOCKSIZE
"""The size of a member's header. Its content is padded to a multiple of this."""
END = bytes(2 * BLOCK)
_MOST_PADDING_BYTES = 1 << 20  # tar pads to 10 KiB by default; more zeros are space that a download never filled


def padding(size: int) -> bytes:
    """Return what follows a member's content of this size."""
    return bytes(-size % BLOCK)


def member_bytes(size: int) -> int:
    """Return what a member takes with its header and padding."""
    return BLOCK + size + -size % BLOCK


def tar_bytes(members: int) -> int:
    """Return the size of a tar whose members take so many bytes, with their headers and padding."""
    size = members + len(END)
    return size + -size % tarfile.RECORDSIZE


def header(name: str, size: int, mtime: int = 0) -> bytes:
    """Return what precedes a member's content. It is one block, unless the name is long or not ASCII."""
    member = tarfile.TarInfo(name)
    member.size, member.mtime = size, mtime
    return member.tobuf(tarfile.PAX_FORMAT)


def parse_header(block: bytes) -> tarfile.TarInfo | None:
    """Return the name and size that a block states, or None if it is no header."""
    try:
        return tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
    except tarfile.HeaderError:
        return None


class TarWriter:
    """Writes members without date and owner. The tar is complete once its `with` block has ended without an error.

    Attributes:
        size: the bytes that are written so far.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self.size = file, 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            self._write(bytes(tar_bytes(self.size) - self.size))

    def add(self, name: str, data: bytes | memoryview) -> int:
        """Append a member, and return the offset of its content."""
        self._write(header(name, len(data)))
        offset = self.size
        self._write(data)
        self._write(padding(len(data)))
        return offset

    def _write(self, data: bytes | memoryview) -> None:
        self._file.write(data)
        self.size += len(data)


def key(member: tarfile.TarInfo) -> str:
    """The id of the clip that a member belongs to."""
    return member.name.partition(".")[0]


def members(
    storage: Storage, name: str, read: Callable[[tarfile.TarInfo], bool] = lambda _: False
) -> Iterator[tuple[tarfile.TarInfo, bytes]]:
    """The members of a tar, up to the first damaged one; with their content where `read(member)`."""
    with storage.fs.open(storage.path(name), "rb") as file:
        try:
            with tarfile.open(fileobj=file, mode="r:") as tar:
                for member in tar:
                    content = tar.extractfile(member) if read(member) else None
                    yield member, content.read() if content else b""
        except tarfile.ReadError:
            return


def copy_without(storage: Storage, name: str, keys: Collection[str], file: IO[bytes]) -> dict[str, int]:
    """Write a tar without the members that have these keys. Returns the new offsets of the others, by name."""
    offsets = {}
    with TarWriter(file) as tar:
        for member, data in members(storage, name, lambda member: key(member) not in keys):
            if key(member) not in keys:
                offsets[member.name] = tar.add(member.name, data)
    return offsets


def strict_tar(file: IO[bytes]) -> tarfile.TarFile:
    """Open a tar to read it front to back. Damage raises tarfile.TarError, at any step.

    Left to itself, tarfile takes a damaged, zeroed or missing header for the end, and walks through any size that a
    header claims.
    """
    return tarfile.open(fileobj=cast(IO[bytes], _Ending(file)), mode="r|", tarinfo=_Member)


class _Ending:
    """A file that says once that it is at its end: who asks again counts on bytes that are not there."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self._ended = file, False

    def read(self, size: int) -> bytes:
        if self._ended:
            raise tarfile.ReadError("unexpected end of data")
        data = self._file.read(size)
        self._ended = not data
        return data


class _Member(tarfile.TarInfo):
    @classmethod
    def fromtarfile(cls, tar: Any) -> Self:
        try:
            return super().fromtarfile(tar)
        except (tarfile.InvalidHeaderError, tarfile.TruncatedHeaderError, ValueError) as error:  # type: ignore[attr-defined]
            raise tarfile.ReadError(str(error)) from error
        except tarfile.EmptyHeaderError as error:  # type: ignore[attr-defined]
            raise tarfile.ReadError(f"it stops at byte {tar.offset}, without an end-of-archive marker") from error
        except tarfile.EOFHeaderError:  # type: ignore[attr-defined]
            rest = tar.fileobj.read(_MOST_PADDING_BYTES + BLOCK + 1)
            if rest.strip(b"\0"):
                raise tarfile.ReadError(f"zeros at byte {tar.offset} hide the members after them") from None
            if len(rest) > _MOST_PADDING_BYTES + BLOCK:
                raise tarfile.ReadError(f"it has over 1 MiB of zeros from byte {tar.offset} on") from None
            raise

    def _proc_member(self, tar: tarfile.TarFile) -> Any:
        """tarfile's hook for subclasses, between a header and what follows it."""
        if self.size < 0:
            raise tarfile.ReadError(f"{self.name!r} has a negative size")
        return super()._proc_member(tar)  # type: ignore[misc]
