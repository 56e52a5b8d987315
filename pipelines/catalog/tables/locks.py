"""The lock on a dataset's decisions, across threads, processes and machines."""

import os
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress

from curation.dataset import lease
from curation.dataset.file_lock import file_locked, shares_locks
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
        with _across_processes(storage):
            _held.add(storage.uri)
            try:
                yield
            finally:
                _held.remove(storage.uri)


def _across_processes(storage: Storage) -> AbstractContextManager[None]:
    if shares_locks(storage):
        return file_locked(storage.local(_FILE), wait=True)
    if storage.is_local:
        storage.local("decisions").mkdir(exist_ok=True)
    return _lease(Storage(storage.url("decisions")))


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
