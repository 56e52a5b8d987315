"""Keeps a driver, worker or rank that was replaced from changing a dataset or a run, however late it wakes.

    FOLDER/.attempts-owner-ID/open            the claim of a lock's holder, which writes its files beside this one
    DATASET/.attempts-KIND-ID/open            the driver's run is going on
    DATASET/.attempts-KIND-ID/NAME/           where one attempt of an actor or a task writes its files
    DATASET/.attempts-KIND-ID/NAME.revoked    the driver has given that attempt up

A check before each write would not do, because a machine can freeze between the two. So a writer puts a file into its
own folder, checks that it is current, and then moves the file to its name: by a rename on a disk, and by a copy inside
S3 or GCS. To revoke it, its driver or successor marks it and then deletes its folder. A late writer either sees the
mark, or finds nothing to move. On a disk, a deletion is a rename into the folder, and fails likewise.

An object store cannot tie a deletion to another object. There, a late one arrives and is undone (`_spares`).

A lock on a local disk cannot be lost, so its holder writes its files directly. Some files, such as edits, are created
only if they do not exist yet. On an object store, these are protected only by the check.
"""

import errno
import json
import logging
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import NamedTuple

from curation.storage import fence as _fence
from curation.storage.fence import OPEN, REVOKED, Fence
from curation.storage.storage import Storage
from curation.storage.store_cache import afresh, as_listed

PREFIX = ".attempts-"
SPARES = _fence.FOLDER
ACTORS, TASKS, OWNER = "actors", "tasks", "owner"
"""The kinds of runs. One of actors holds the lock on the tables, while tasks can run beside a job."""
_DELETIONS = 20  # tries to delete a folder to which a worker is still adding files
log = logging.getLogger("clipmill.lease")


class Attempt(NamedTuple):
    """A worker's right to write. `runs` has the URL of the run's folder in each dataset."""

    runs: tuple[str, ...] = ()
    name: str = ""


class Run:
    """The driver's side: it grants attempts and revokes them. All methods raise OSError.

    Args:
        markers: a file at the top of each folder that the workers write to. Without any, they share the claim.
        kind: how the run's name begins.
    """

    def __init__(self, markers: Sequence[str], kind: str) -> None:
        self._folder = f"{PREFIX}{kind}-{uuid.uuid4().hex}"
        self._storages = [Storage(marker.rpartition("/")[0]) for marker in markers]
        for storage in self._storages:
            storage.write(f"{self._folder}/{OPEN}", b"")

    def attempt(self, name: str = "") -> Attempt:
        """Grant an attempt. That costs no request."""
        if not self._storages:
            return shared_claim()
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


@contextmanager
def claimed(storage: Storage, folder: str, confirm_lock: Callable[[], object] = lambda: None) -> Iterator[None]:
    """Revoke the earlier claims in this folder, and send the block's changes to the tree through a new one.

    It is opened before the others are listed, so of two that begin at once at most one stays current.
    """
    home, name = Storage(storage.url(folder)), f"{PREFIX}{OWNER}-{uuid.uuid4().hex}"
    claim = Fence(home.url(name), root=storage.base)
    try:
        with _fence.using([]):
            home.write(f"{name}/{OPEN}", b"")
        confirm_lock()
        with _fence.using([*(fence for fence in _fence.active() if fence.home != claim.home), claim]):
            with afresh(), as_listed():
                storage.list_tree()  # with `home`
                revoke_runs(home, OWNER)
                restore_lost(storage)
            yield
    finally:
        claim.is_released = True
        with _fence.using([]), suppress(OSError):  # else the next owner deletes it
            _close(home, name)


def shared_claim() -> Attempt:
    """Return the attempt by which other processes write for as long as the caller owns its tables or output."""
    return Attempt(tuple(each.run_url for each in _fence.active() if not each.name and each.home == each.root))


def with_claims[T](function: Callable[..., T]) -> Callable[..., T]:
    """Return a function that writes through the caller's claims in another thread."""
    return _fence.using(_fence.active())(function)


def revoke_runs(storage: Storage, kind: str = "") -> None:
    """Revoke all runs whose name begins like this. Their drivers may be dead; a living one repeats its tasks."""
    own = {fence.run_url for fence in _fence.active()}
    for name in storage.names(""):
        if name.startswith(PREFIX + kind) and storage.url(name) not in own:
            _close(storage, name)


def lost_files(storage: Storage) -> dict[str, str]:
    """Return the files that a late deletion has taken from an object store, each with the name of its spare."""
    if storage.is_local or not storage.exists(SPARES):
        return {}
    with afresh():
        spares = {name.split("/", 2)[2]: name for name in storage.files_below(SPARES) if name.count("/") > 1}
        are_there = storage.each(storage.exists, spares)
    return {name: spare for (name, spare), is_there in zip(spares.items(), are_there, strict=True) if not is_there}


def restore_lost(storage: Storage) -> list[str]:
    """Put those files back, and return their names. The caller owns a part of the tree."""
    restored = []
    for name, spare in lost_files(storage).items():
        with afresh(), suppress(FileNotFoundError):  # its owner has deleted both just now
            storage.copy(spare, name)
            restored.append(name)
            log.warning("%s was deleted by a command that had been replaced, and is restored", storage.url(name))
    return restored


def _keep_spares(storage: Storage, files: Sequence[str]) -> None:
    """Give a spare to each file that revoked writers were deleting, given the files of their folder."""
    for path in files:
        if not path.endswith(_fence.NOTE):
            continue
        try:
            note = json.loads(storage.read(path))
        except FileNotFoundError:  # the deletion is over
            continue
        tree = Storage(storage.fs.unstrip_protocol(note["root"]))
        spares = f"{SPARES}/{path.rpartition('/')[2].removesuffix(_fence.NOTE)}"
        tree.write(f"{spares}.json", json.dumps(note["names"]).encode())
        tree.each(partial(_copy_into, tree, spares), note["names"])
        for fence in _fence.active():
            fence.spares = None


def _copy_into(storage: Storage, folder: str, name: str) -> None:
    for file in storage.files_below(name.rstrip("/")) if name.endswith("/") else [name]:
        with suppress(FileNotFoundError):
            storage.copy(file, f"{folder}/{file}")


def _close(storage: Storage, folder: str) -> None:
    with afresh():
        storage.remove(f"{folder}/{OPEN}")
    _delete(storage, folder)


def _delete(storage: Storage, folder: str) -> None:
    """It is not renamed first: over NFS, a worker would still reach it by its handle."""
    if not storage.is_local:
        with afresh():
            files = storage.files_below(folder)
            _keep_spares(storage, files)
    with afresh(), _fence.using([]):
        if storage.is_s3:  # what a late writer has added since cannot pass its check
            storage.remove_all(files)
            return
        for _ in range(_DELETIONS):
            try:
                storage.remove_tree(folder)
            except OSError as error:
                if error.errno != errno.ENOTEMPTY:
                    raise
            if not (storage.is_local and storage.exists(folder)):
                return
    raise OSError(f"{storage.url(folder)} cannot be deleted, because a worker keeps writing there; stop it")


def begin(attempt: Attempt) -> None:
    """Make all further changes of this process through `Storage` part of this attempt."""
    _fence.held[:] = [Fence(run, attempt.name) for run in attempt.runs]


def is_in_attempt() -> bool:
    """Return whether this process writes as an attempt."""
    return bool(_fence.held)


def is_fenced(storage: Storage) -> bool:
    """Return whether the caller's changes to this tree go through an attempt or a claim."""
    return any(fence.name or fence.nearness(storage.fs, storage.path(OPEN)) for fence in _fence.active())


@contextmanager
def writing_as(attempt: Attempt) -> Iterator[None]:
    """`begin` for a block. It raises Revoked if a change may have been refused, whatever the block made of that."""
    begin(attempt)
    try:
        with _fence.using(None) if attempt.runs else nullcontext():
            yield
    finally:
        used = [fence for fence in _fence.held if fence.is_used]
        _fence.held.clear()
        for fence in used:
            fence.check()
            fence.close()
