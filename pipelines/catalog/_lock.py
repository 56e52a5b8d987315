"""The lock on a dataset's decisions, across threads, processes and machines."""

import fcntl
import os
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from curation.dataset import lease
from curation.dataset.storage import Storage

_FILE = ".decisions.lock"
_POLL_S = 0.05
_POLLS = 100  # then the holder may be dead, which takes the lease longer to find out

_threads: dict[str, threading.RLock] = {}  # by dataset
_held: set[str] = set()


@contextmanager
def exclusive(storage: Storage) -> Iterator[None]:
    """Wait for the lock and hold it while the block runs. The thread that holds it may take it again."""
    with _threads.setdefault(storage.uri, threading.RLock()):
        if storage.uri in _held:
            yield
            return
        with _file_lock(storage.local(_FILE)) if storage.is_local else _lease(Storage(storage.url("decisions"))):
            _held.add(storage.uri)
            try:
                yield
            finally:
                _held.remove(storage.uri)


@contextmanager
def _file_lock(path: Path) -> Iterator[None]:
    """The file exists only while it is locked, so a waiter may get the lock of one that has been deleted."""
    while True:
        with path.open("a") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            if _is_at(file.fileno(), path):
                try:
                    yield
                finally:
                    path.unlink(missing_ok=True)
                    fcntl.flock(file, fcntl.LOCK_UN)  # closing is not enough if a fork has the file open too
                return


def _is_at(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except FileNotFoundError:
        return False


@contextmanager
def _lease(folder: Storage) -> Iterator[None]:
    """A job refuses to run beside another one; a save waits for its turn."""
    with ExitStack() as stack:
        while True:
            for _ in range(_POLLS):
                if not folder.exists(lease.NAME):
                    break
                time.sleep(_POLL_S)
            with suppress(lease.Held):
                stack.enter_context(lease.leased(folder))
                break
        yield


def _after_fork() -> None:
    _threads.clear()
    _held.clear()


os.register_at_fork(after_in_child=_after_fork)
