"""A dataset's two locks, on its choices and on its tables, across threads, processes and machines."""

import errno
import fcntl
import logging
import os
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from curation.storage.attempts import PREFIX
from curation.storage.locks import Held, owned, shares_locks
from curation.storage.storage import Storage
from curation.storage.store_cache import afresh
from pipelines.catalog.dataset import Busy

TABLES_LOCK = ".lease.lock"
_FILE, _FOLDER = ".decisions.lock", "decisions"
UNWRITABLE = (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EACCES, errno.EPERM)  # `prune` must work on a full disk

_threads: dict[str, threading.RLock] = {}  # by dataset
_held: set[str] = set()
log = logging.getLogger("clipmill.lease")


@contextmanager
def exclusive(storage: Storage) -> Iterator[None]:
    """Wait for the lock on choices and hold it while the block runs. The thread that holds it may take it again."""
    with _threads.setdefault(storage.uri, threading.RLock()):
        if storage.uri in _held:
            yield
            return
        with afresh(), owned(storage, _FILE, folder=_FOLDER, wait=True):
            _held.add(storage.uri)
            try:
                yield
            finally:
                _held.remove(storage.uri)


@contextmanager
def tables_locked(storage: Storage) -> Iterator[None]:
    """Keep other runs from changing the tables while the block runs. Raises Busy if one holds the lock."""
    with ExitStack() as held:
        if storage.is_local:
            directory = os.open(storage.path(), os.O_RDONLY)
            held.callback(os.close, directory)
        try:
            if storage.is_local:  # this lock is not shared between machines, but needs no room on the disk
                fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
            held.enter_context(owned(storage, TABLES_LOCK))
        except BlockingIOError:
            raise Busy(f"{storage.root}: another clipmill is writing to it now") from None
        except Held as error:
            raise Busy(f"{storage.root}: {error}") from None
        except OSError as error:
            if error.errno not in UNWRITABLE or not shares_locks(storage):
                raise
            log.warning("%s: cannot be locked (%s); runs on other machines are not kept out", storage.root, error)
        if any(name.startswith(PREFIX) for name in storage.names(_FOLDER)):
            with exclusive(storage):  # a predecessor that had both locks writes through this claim
                pass
        yield


def _after_fork() -> None:
    _threads.clear()
    _held.clear()


os.register_at_fork(after_in_child=_after_fork)
