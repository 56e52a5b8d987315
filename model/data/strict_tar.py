"""A tar, read front to back, in which damage is an error.

Left to itself, tarfile takes a damaged, zeroed or missing header for the end, and walks through any size that a
header claims.
"""

import tarfile
from typing import IO, Any, Self, cast

_MOST_PADDING_BYTES = 1 << 20  # tar pads to 10 KiB by default; more zeros are space that a download never filled


def strict_tar(file: IO[bytes]) -> tarfile.TarFile:
    """Opening it, going through its members and reading them raise tarfile.TarError."""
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
            rest = tar.fileobj.read(_MOST_PADDING_BYTES + tarfile.BLOCKSIZE + 1)
            if rest.strip(b"\0"):
                raise tarfile.ReadError(f"zeros at byte {tar.offset} hide the members after them") from None
            if len(rest) > _MOST_PADDING_BYTES + tarfile.BLOCKSIZE:
                raise tarfile.ReadError(f"it has over 1 MiB of zeros from byte {tar.offset} on") from None
            raise

    def _proc_member(self, tar: tarfile.TarFile) -> Any:
        """tarfile's hook for subclasses, between a header and what follows it."""
        if self.size < 0:
            raise tarfile.ReadError(f"{self.name!r} has a negative size")
        return super()._proc_member(tar)  # type: ignore[misc]
