"""Keeps a worker that was given up from changing a dataset, however late it wakes.

    DATASET/.attempts-KIND-ID/open            the driver's run is going on
    DATASET/.attempts-KIND-ID/NAME/           where one attempt of an actor or a task writes its files
    DATASET/.attempts-KIND-ID/NAME.revoked    the driver has given that attempt up

A check before each write would not do, because a machine can freeze between the two. So a worker writes a file into its
attempt's folder, checks that the attempt is current, and then moves the file to its name: by a rename on a disk, and
by a copy inside S3 or GCS. The driver revokes an attempt by marking it and then deleting its folder. A late worker
either sees the mark, or finds nothing to move. On a disk, a deletion is a rename into the folder, and fails likewise.

An object store cannot tie a deletion to another object, so tasks delete nothing there whose name is soon used again.
"""

import errno
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from curation.dataset import _fence
from curation.dataset._fence import OPEN, REVOKED, Fence
from curation.dataset._fence import Revoked as Revoked
from curation.dataset.storage import Storage
from curation.dataset.store_cache import afresh

PREFIX = ".attempts-"
ACTORS, TASKS = "actors", "tasks"
"""The kinds of runs. One of actors holds the lock on the tables, while tasks can run beside a job."""
_DELETIONS = 20  # tries to delete a folder to which a worker is still adding files


class Attempt(NamedTuple):
    """A worker's right to write. `runs` has the URL of the run's folder in each dataset."""

    runs: tuple[str, ...] = ()
    name: str = ""


class Run:
    """The driver's side: it grants attempts and revokes them. All methods raise OSError.

    Args:
        markers: a file at the top of each folder that the workers write to. Without any, nothing is fenced.
        kind: how the run's name begins.
    """

    def __init__(self, markers: Sequence[str], kind: str) -> None:
        self._folder = f"{PREFIX}{kind}-{uuid.uuid4().hex}"
        self._storages = [Storage(marker.rpartition("/")[0]) for marker in markers]
        for storage in self._storages:
            storage.write(f"{self._folder}/{OPEN}", b"")

    def attempt(self, name: str = "") -> Attempt:
        """Grant an attempt. That costs no request."""
        return Attempt(tuple(storage.url(self._folder) for storage in self._storages), name or uuid.uuid4().hex)

    def is_open(self) -> bool:
        """Return False once another command has revoked the run."""
        with afresh():
            return all(storage.exists(f"{self._folder}/{OPEN}") for storage in self._storages)

    def revoke(self, name: str) -> None:
        """Give an attempt up. Once this returns, it changes nothing."""
        for storage in self._storages:
            storage.write(f"{self._folder}/{name}{REVOKED}", b"")
            _delete(storage, f"{self._folder}/{name}")

    def close(self) -> None:
        """Revoke all attempts."""
        while self._storages:
            _close(self._storages.pop(), self._folder)


def revoke_runs(storage: Storage, kind: str = "") -> None:
    """Revoke all runs whose name begins like this. Their drivers may be dead; a living one repeats its tasks."""
    for name in storage.names(""):
        if name.startswith(PREFIX + kind):
            _close(storage, name)


def _close(storage: Storage, folder: str) -> None:
    with afresh():
        storage.remove(f"{folder}/{OPEN}")
    _delete(storage, folder)


def _delete(storage: Storage, folder: str) -> None:
    """It is not renamed first: over NFS, a worker would still reach it by its handle."""
    with afresh():
        for _ in range(_DELETIONS):
            try:
                storage.remove_tree(folder)
            except OSError as error:
                if error.errno != errno.ENOTEMPTY:
                    raise
            if not (storage.is_local and storage.exists(folder)):
                return
    raise OSError(f"{storage.url(folder)} cannot be deleted, because a worker goes on writing there; stop it")


def begin(attempt: Attempt) -> None:
    """Make all further changes of this process through `Storage` part of this attempt."""
    _fence.held[:] = [Fence(run, attempt.name) for run in attempt.runs]


def is_in_attempt() -> bool:
    """Return whether this process writes as an attempt."""
    return bool(_fence.held)


@contextmanager
def writing_as(attempt: Attempt) -> Iterator[None]:
    """`begin` for a block. It raises Revoked if a change may have been refused, whatever the block made of that."""
    begin(attempt)
    try:
        yield
    finally:
        used = [fence for fence in _fence.held if fence.is_used]
        _fence.held.clear()
        for fence in used:
            fence.check()
            fence.close()
