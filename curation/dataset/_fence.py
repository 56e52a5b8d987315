"""The writer's side of `curation.dataset.attempts`. `Storage` sends a worker's changes through its attempt's folder."""

import errno
import os
import shutil
import threading
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from fsspec.implementations.local import LocalFileSystem

from curation.fetch.location import file_system

OPEN, REVOKED = "open", ".revoked"
_COPIES_ATOMICALLY = {"s3", "gs"}  # Azure copies in the background, and the new blob is empty meanwhile


class Revoked(OSError):
    """The driver has given this attempt up, so its change was not made."""


class Fence:
    """The folder of one attempt in one dataset. Paths are those of the file system."""

    def __init__(self, run_url: str, name: str) -> None:
        self._fs, self._run = file_system(run_url)
        self._folder, self._root = f"{self._run}/{name}", os.path.dirname(self._run)
        self._is_local = isinstance(self._fs, LocalFileSystem)
        self._may_begin: bool | None = None
        self._beginning = threading.Lock()
        self.is_used = False

    def covers(self, fs: Any, path: str) -> bool:
        """Return whether a file can get to this path from the attempt's folder in one step."""
        if self._is_local:
            return isinstance(fs, LocalFileSystem) and _device(os.path.dirname(path)) == _device(self._root)
        is_inside = type(fs) is type(self._fs) and path.startswith(f"{self._root}/")
        return is_inside and not _COPIES_ATOMICALLY.isdisjoint(fs.protocol)

    def nearness(self, path: str) -> int:
        """Rank the fences of one disk. A later command revokes only that of the folder which the path is in."""
        return len(self._root) if path.startswith(f"{self._root}/") else 0

    def check(self) -> None:
        """Raise Revoked unless the attempt is current."""
        self.is_used = True
        if self._is_local:
            with self._beginning:
                if self._may_begin is None:  # only once, so that a revoked folder never comes back
                    with suppress(FileNotFoundError, FileExistsError):
                        os.mkdir(self._folder)
                    self._may_begin = self._is_granted()
            is_current = self._may_begin and os.path.isdir(self._folder)
        else:
            is_current = self._is_granted()
        if not is_current:
            raise Revoked(f"{self._root}: this worker's attempt was given up, so it may not write")

    def _is_granted(self) -> bool:
        self._fs.invalidate_cache()
        return bool(self._fs.exists(f"{self._run}/{OPEN}") and not self._fs.exists(self._folder + REVOKED))

    @contextmanager
    def staging(self) -> Iterator[str]:
        """Give a new path in the attempt's folder. What is left there after the block is deleted."""
        if self._is_local:
            self.check()
        path = f"{self._folder}/{uuid.uuid4().hex}"
        try:
            yield path
        except FileNotFoundError:
            self.check()
            raise
        finally:
            if self._is_local and os.path.isdir(path):
                shutil.rmtree(path, ignore_errors=True)
            with suppress(Exception):  # the end of the run deletes it too
                self._fs.rm_file(path)

    def move(self, old: str, new: str) -> None:
        """Rename a local file or folder into the attempt's folder or out of it."""
        try:
            os.replace(old, new)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
            self._move_between_mounts(old, new)

    def _move_between_mounts(self, old: str, new: str) -> None:
        """Bind mounts of one disk have the same device, and yet no rename crosses them."""
        beside = f"{os.path.dirname(new)}/.tmp-{uuid.uuid4().hex}"
        self.check()
        shutil.move(old, beside)
        self.check()
        os.replace(beside, new)

    def close(self) -> None:
        """End the attempt, so that a run of many tasks does not collect their empty folders."""
        if self._is_local:
            with suppress(OSError):
                os.rmdir(self._folder)


held: list[Fence] = []
"""Those of this process. A worker has one attempt at a time, whichever of its threads writes."""


def fence_for(fs: Any, path: str) -> Fence | None:
    """Return the fence through which this path must be changed. Where none covers it, the attempt is only checked."""
    for fence in sorted(held, key=lambda each: each.nearness(path), reverse=True):
        if fence.covers(fs, path):
            return fence
    check_all()
    return None


def check_all() -> None:
    """Raise Revoked if this process has an attempt that is not current."""
    for fence in held:
        fence.check()


def _device(path: str) -> int:
    while not os.path.exists(path):
        path = os.path.dirname(path)
    return os.stat(path).st_dev
