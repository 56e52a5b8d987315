"""A run's way to read files: a passing fault is tried again, and is never taken for a missing file.

Under the service, each file is also checked against the allowed inputs when it is opened. The run file's paths alone
do not say what is read: splits, indexes and held shards are found from them.
"""

import io
import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from curation.fetch.input_policy import Forbidden, check_allowed
from curation.storage.storage import Storage
from model.data.faults import retry


class InputStorage(Storage):
    """A `Storage` whose reads wait for a store or a mount that is down. What keeps failing stays an OSError."""

    def __init__(self, root: str | Path, *, is_checked: bool = True) -> None:
        """`is_checked`: its requests must pass `check_input`. Those for a run's output and checkpoints need not."""
        super().__init__(root)
        self._is_checked = is_checked

    def request[Result](self, work: Callable[[], Result], name: str = "") -> Result:
        """Call `work`, which reads `name` through `self.fs`, until it has no passing fault."""
        self._check(name)

        def attempt() -> Result:
            with self._faults(name):
                return work()

        return retry(attempt, f"reading {self.url(name)}")

    def exists(self, name: str = "") -> bool:
        try:
            self._check(name)  # a refused link must not pass for a missing file below
        except FileNotFoundError:
            return False
        if not self.is_local:
            return self.request(partial(super().exists, name), name)
        try:
            self.request(self.local(name).stat, name)  # fsspec would answer "no" to an I/O error
        except FileNotFoundError, NotADirectoryError, PermissionError:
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

    def _check(self, name: str) -> None:
        if self._is_checked:
            check_input(self.url(name))


class RetryingFile(io.RawIOBase):
    """The file at a storage's root. Each read is one request, so a fault does not lose what was read before."""

    def __init__(self, storage: InputStorage) -> None:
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


def check_input(url: str) -> None:
    """Refuse a path or URL that this process may not read.

    Raises:
        PermissionError: it is reached through a link in an allowed folder.
        FileNotFoundError: it is in none. The trainer looks for optional files around its shards, and must work where
            only the shards' own folder is allowed.
    """
    is_local = "://" not in url
    if is_local and not os.path.isabs(url):
        url = os.path.join(os.getcwd(), url)
    try:
        check_allowed(url)
    except Forbidden as error:
        if is_local and any(map(_is_allowed, Path(url).parents)):
            raise PermissionError(f"{error}; replace the link by a copy") from error
        raise FileNotFoundError(str(error)) from error


def _is_allowed(folder: Path) -> bool:
    try:
        check_allowed(str(folder))
    except Forbidden:
        return False
    return True
