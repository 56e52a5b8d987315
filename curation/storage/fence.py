"""The writer's side of `curation.storage.attempts`. `Storage` sends each change through the writer's own folder."""

import json
import math
import os
import shutil
import threading
import time
import uuid
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from fsspec.implementations.local import LocalFileSystem

from curation.fetch.location import file_system
from curation.machine import BUCKETS, mount_of

OPEN, REVOKED = "open", ".revoked"
_OF_THE_PROTOCOL = ("/.attempts-", "/.lease.json", "/.tmp-")  # a late deletion of these loses nothing
_COPIES_ATOMICALLY = {"s3", "gs"}  # Azure copies in the background, and the new blob is empty meanwhile
_SPENT_FILES, _SPENT_BYTES = 32, 16 << 20  # so many staged objects may wait, to be deleted in one request
_SPENT_S = 10.0  # a lease's renewal then deletes them, so that a server keeps no copy of a video that was removed


class Revoked(OSError):
    """This writer was given up or replaced, so its change was not made."""


class Fence:
    """The folder of a worker's attempt or, without a name, of an owner's claim. Paths are those of the file system."""

    def __init__(self, run_url: str, name: str = "", root: str = "") -> None:
        self._fs, self._run = file_system(run_url)
        self.run_url, self.name, self.home = run_url, name, os.path.dirname(self._run)
        self._folder, self.root = os.path.normpath(f"{self._run}/{name}"), root or self.home
        self._is_local = isinstance(self._fs, LocalFileSystem)
        self._can_move = not _COPIES_ATOMICALLY.isdisjoint(self._fs.protocol)
        if self._is_local:
            mount = None if name else mount_of(Path(self.root))
            self._can_move = mount is None or mount.kind not in BUCKETS  # a rename would copy every checkpoint
        self._may_begin: bool | None = None
        self._beginning = threading.Lock()
        self._spent: dict[str, float] = {}  # the sizes of staged objects
        self._spending, self._spent_since = threading.Lock(), 0.0
        self.is_used = self.is_released = False
        self.spares: Spares | None = None

    def covers(self, fs: Any, path: str) -> bool:
        """Return whether a file can get to this path from the fence's folder in one step."""
        if self._is_local and isinstance(fs, LocalFileSystem):
            return self._can_move and _volume(os.path.dirname(path)) == _volume(self.home)
        return self._can_move and self.nearness(fs, path) > 0

    def nearness(self, fs: Any, path: str) -> int:
        """Rank the fences of one disk. A later command revokes only that of the folder which the path is in."""
        return len(self.home) if type(fs) is type(self._fs) and path.startswith(f"{self.root}/") else 0

    def check(self) -> None:
        """Raise Revoked unless the attempt or claim is current."""
        self.is_used = True
        if self._is_local and self.name:
            with self._beginning:
                if self._may_begin is None:  # only once, so that a revoked folder never comes back
                    with suppress(FileNotFoundError, FileExistsError):
                        os.mkdir(self._folder)
                    self._may_begin = self._is_granted()
            is_current = self._may_begin and os.path.isdir(self._folder)
        else:
            is_current = self._is_granted()
        if not is_current:
            reason = "this worker's attempt was given up" if self.name else "another clipmill has taken over"
            raise Revoked(f"{self.root}: {reason}, so this process may not write")

    def _is_granted(self) -> bool:
        self._fs.invalidate_cache()
        try:
            self._fs.info(f"{self._run}/{OPEN}")  # `exists` would take an outage for a revocation
        except FileNotFoundError:
            return False
        if self.name:
            with suppress(FileNotFoundError):
                self._fs.cat_file(self._folder + REVOKED)  # `exists` would also look for a folder
                return False
        return True

    @contextmanager
    def staging(self, size: float = math.inf) -> Iterator[str]:
        """Give a new path in the attempt's folder. What is left there is deleted soon, and at once after an error."""
        if self._is_local:
            self.check()
        path = f"{self._folder}/{uuid.uuid4().hex}"
        has_failed = True
        try:
            yield path
            has_failed = False
        except FileNotFoundError:
            self.check()
            raise
        finally:
            if self._is_local and os.path.isdir(path):
                shutil.rmtree(path, ignore_errors=True)
            with self._spending:
                if not self._spent:
                    self._spent_since = time.monotonic()
                self._spent[path] = size
                is_due = len(self._spent) >= _SPENT_FILES or sum(self._spent.values()) > _SPENT_BYTES
            if has_failed or is_due or time.monotonic() - self._spent_since >= _SPENT_S:
                self._delete_spent()

    def _delete_spent(self) -> None:
        with self._spending:
            paths, self._spent = list(self._spent), {}
        with suppress(Exception):  # the end of the run deletes them too
            if len(paths) == 1:
                self._fs.rm_file(paths[0])
            elif paths:
                self._fs.rm(paths)

    @contextmanager
    def announcing(self, paths: Sequence[str]) -> Iterator[None]:
        """Tell whoever revokes this writer during the block which objects it is deleting."""
        names = [path.removeprefix(f"{self.root}/") for path in paths]
        note = f"{self._folder}/{uuid.uuid4().hex}{NOTE}"
        self._fs.pipe_file(note, json.dumps({"root": self.root, "names": names}).encode())
        try:
            yield
        finally:
            with suppress(Exception):  # the end of the run deletes it too
                self._fs.rm_file(note)

    def close(self) -> None:
        """End the attempt, so that a run of many tasks does not collect their folders."""
        self._delete_spent()
        if self._is_local:
            with suppress(OSError):
                os.rmdir(self._folder)


held: list[Fence] = []
"""Those of this process. A worker or rank has one attempt at a time, whichever of its threads writes."""
_of_block: ContextVar[Sequence[Fence] | None] = ContextVar("fences", default=None)


@contextmanager
def using(fences: Sequence[Fence] | None) -> Iterator[None]:
    """Use these in this block and in copies of its context. Other threads of a server have their own claims.

    None stands for those of the process.
    """
    before = _of_block.get()
    _of_block.set(fences)
    try:
        yield
    finally:
        # Claims can end in another order than they began. Those that have ended must not hide the process's fences.
        has_ended = before and all(fence.is_released for fence in before)
        _of_block.set(None if has_ended else before)


def active() -> list[Fence]:
    """Return the caller's fences."""
    fences = _of_block.get()
    return [fence for fence in (held if fences is None else fences) if not fence.is_released]


def nearest_fence(fs: Any, path: str) -> Fence | None:
    """Return the fence through which this path must be changed, if one covers it."""
    covering = [fence for fence in _fences_of(fs, path) if fence.covers(fs, path)]
    return max(covering, key=lambda fence: fence.nearness(fs, path), default=None)


def fence_for(fs: Any, path: str) -> Fence | None:
    """Return `nearest_fence`, and check the others."""
    nearest = nearest_fence(fs, path)
    for fence in _fences_of(fs, path):
        if fence is not nearest:
            fence.check()
    return nearest


def check_all(fs: Any, path: str) -> None:
    """Raise Revoked unless the caller may change this path now. A store gets the requests at once."""
    fences = _fences_of(fs, path)
    if len(fences) > 1 and not isinstance(fs, LocalFileSystem):
        with ThreadPoolExecutor(len(fences)) as pool:
            list(pool.map(Fence.check, fences))
        return
    for fence in fences:
        fence.check()


def _fences_of(fs: Any, path: str) -> list[Fence]:
    return [fence for fence in active() if fence.name or fence.nearness(fs, path)]


@contextmanager
def deleting(fs: Any, paths: Sequence[str]) -> Iterator[None]:
    """Let the block delete these objects of a store, if the caller may. A folder's path ends with a slash."""
    fence = _guard(fs, paths[0])
    with fence.announcing(paths) if fence else nullcontext():
        check_all(fs, paths[0])
        for path in paths:
            for spare in spares_of(fs, path):
                with suppress(FileNotFoundError):
                    if spare.endswith("/"):
                        fs.rm(spare, recursive=True)
                    else:
                        fs.rm_file(spare)
                check_all(fs, path)
        yield


def spares_of(fs: Any, path: str) -> list[str]:
    """Return the paths that the caller must write and delete together with this object."""
    if (fence := _guard(fs, path)) is None:
        return []
    if (spares := fence.spares) is None:
        spares = fence.spares = Spares(fs, fence.root)
    return spares.of(path)


def _guard(fs: Any, path: str) -> Fence | None:
    """Return the fence that answers for late deletions of this path. A disk has none."""
    if isinstance(fs, LocalFileSystem) or any(mark in path for mark in _OF_THE_PROTOCOL):
        return None
    around = [fence for fence in active() if fence.nearness(fs, path)]
    return max(around, key=lambda fence: fence.nearness(fs, path), default=None)


def _volume(path: str) -> object:
    """No rename leaves it. Bind mounts of one disk have the same device, and subvolumes have the same mount."""
    while not os.path.exists(path):
        path = os.path.dirname(path)
    return os.stat(path).st_dev, mount_of(Path(path))


# ----------------------------------------------------------------------------------------------------------------------
# Makes a late deletion harmless on an object store, which cannot tie a deletion to a claim.
#
#     .attempts-…/ID.deleting    what a writer is about to delete; it is written before the writer checks its claim
#     .spares/ID.json            the same names, once that writer has been revoked: its request may still arrive
#     .spares/ID/NAME            a second copy of each such file, which is written and deleted with the first
#
# So a file that is missing beside its spare was taken by a late request, and `attempts.restore_lost` puts it back.

FOLDER = ".spares"
NOTE = ".deleting"


class Spares:
    """The names of one tree that a late request may delete. Paths are those of the file system."""

    def __init__(self, fs: Any, root: str) -> None:
        self._root = root
        self._names: dict[str, set[str]] = {}  # by the folder of their spares
        fs.invalidate_cache()
        with suppress(FileNotFoundError):
            for entry in fs.ls(f"{root}/{FOLDER}/", detail=True):
                if (path := entry["name"]).endswith(".json"):
                    self._names[path.removesuffix(".json")] = set(json.loads(fs.cat_file(path)))

    def of(self, path: str) -> list[str]:
        """Return where the spares of a file belong. A folder, whose path ends with a slash, has those of its files."""
        name = path.removeprefix(f"{self._root}/")
        above = {name[: index + 1] for index, letter in enumerate(name) if letter == "/"}
        found = []
        for folder, names in self._names.items():
            has_some_below = name.endswith("/") and any(each.startswith(name) for each in names)
            if name in names or has_some_below or not above.isdisjoint(names):
                found.append(f"{folder}/{name}")
        return found
