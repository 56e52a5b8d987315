"""Become the one owner of a dataset's tables, of its choices, of an export, or of a training run's output.

A lock keeps others out: a file lock where all machines see it, and a lease elsewhere. An owner that is frozen or cut
off can lose its lock without noticing. So it writes through a claim, which its successor revokes (`attempts`).
"""

import errno
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from curation.dataset.attempts import claimed
from curation.dataset.file_lock import can_lose_locks, file_locked, shares_locks
from curation.dataset.lease import leased
from curation.dataset.storage import Storage

_NO_LOCKS = (errno.ENOLCK, errno.ENOSYS, errno.ENOTSUP)


@contextmanager
def owned(
    storage: Storage,
    lock_file: str,
    *,
    folder: str = "",
    wait: bool = False,
    run: str = "",
    is_current: Callable[[], bool] | None = None,
) -> Iterator[None]:
    """Own the tree while the block runs. Once a successor has taken over, every change raises `attempts.Revoked`.

    Args:
        folder: where the lease and the claim are, if not at the top.
        wait: whether to wait for the present owner. If not, a file lock raises BlockingIOError and a lease `Held`.
        run: names a run whose attempts take over from each other.
        is_current: a lease is renewed while this is true.
    """
    with ExitStack() as stack:
        is_locked = shares_locks(storage)
        try:
            if is_locked:
                stack.enter_context(file_locked(storage.local(lock_file), wait=wait))
        except OSError as error:
            if error.errno not in _NO_LOCKS:
                raise
            is_locked = False
        if not is_locked:
            stack.enter_context(leased(storage, run=run, is_current=is_current, folder=folder, wait=wait))
        elif run or can_lose_locks(storage):
            stack.enter_context(tidying(storage, folder))
            stack.enter_context(claimed(storage, folder))
        yield


@contextmanager
def tidying(storage: Storage, folder: str) -> Iterator[None]:
    """Delete a hidden local folder of claims after the block, if it is empty."""
    try:
        yield
    finally:
        if storage.is_local and folder.startswith("."):
            with suppress(OSError):
                storage.local(folder).rmdir()
