"""The trainer's way to read files: a passing fault is tried again, and is never taken for a missing file."""

import io
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

from curation.storage.storage import Storage
from model.data.faults import retry

_Result = TypeVar("_Result")


class RetryingStorage(Storage):
    """A `Storage` whose reads wait for a store or a mount that is down. What keeps failing stays an OSError."""

    def request(self, work: Callable[[], _Result], name: str = "") -> _Result:
        """Call `work`, which reads `name` through `self.fs`, until it has no passing fault."""

        def attempt() -> _Result:
            with self._faults(name):
                return work()

        return retry(attempt, f"reading {self.url(name)}")

    def exists(self, name: str = "") -> bool:
        if not self.is_local:
            return self.request(partial(super().exists, name), name)
        try:
            self.request(self.local(name).stat, name)  # fsspec would answer "no" to an I/O error
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            return False
        return True

    def read(self, name: str) -> bytes:
        return self.request(partial(super().read, name), name)

    def size(self, name: str) -> int:
        return self.request(partial(super().size, name), name)

    def read_range(self, name: str, offset: int, size: int) -> bytes:
        """Return fewer bytes if the file ends earlier."""

        def read() -> bytes:
            try:
                return Storage.read_range(self, name, offset, size)
            except OSError:
                if Storage.size(self, name) <= offset:  # each store has its own error for a range beyond the end
                    return b""
                raise

        return self.request(read, name)

    def download(self, name: str, path: str) -> None:
        self.request(partial(super().download, name, path), name)

    def names(self, folder: str) -> Sequence[str]:
        return self.request(partial(super().names, folder), folder)

    def stamps(self, folder: str) -> dict[str, tuple[Any, ...]]:
        return self.request(partial(super().stamps, folder), folder)

    def folders(self, folder: str) -> Sequence[str]:
        return self.request(partial(super().folders, folder), folder)


class RetryingFile(io.RawIOBase):
    """The file at a storage's root. Each read is one request, so a fault does not lose what was read before."""

    def __init__(self, storage: RetryingStorage) -> None:
        self._storage, self._position, self._size = storage, 0, storage.size("")
        self.has_failed = False

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._position = offset + {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._size}[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        wanted = min(len(buffer), self._size - self._position)
        try:
            data = self._storage.read_range("", self._position, wanted) if wanted > 0 else b""
        except OSError:
            self.has_failed = True
            raise
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)
