"""Locks: on a file of a disk, on an object store, and the one owner that either gives."""

import errno
import fcntl
import json
import logging
import os
import secrets
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Any
from weakref import WeakSet

from curation.machine import BUCKETS, mount_of
from curation.storage import fence
from curation.storage.attempts import claimed, with_claims
from curation.storage.fence import Revoked
from curation.storage.storage import Storage
from curation.storage.store_cache import afresh
from curation.stored_records import DamagedRecord, parse_record

# ----------------------------------------------------------------------------------------------------------------------
# Become the one owner of a dataset's tables, of its choices, of an export, or of a training run's output.
#
# A lock keeps others out: a file lock where all machines see it, and a lease elsewhere. An owner that is frozen or cut
# off can lose its lock without noticing. So it writes through a claim, which its successor revokes (`attempts`).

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
    """Own the tree while the block runs. Once a successor has taken over, every change raises `Revoked`.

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


# ----------------------------------------------------------------------------------------------------------------------
# A lock on a file of a dataset, which ends with its process.
#
# NFS and some cluster file systems share the lock of a file that is open for writing between machines, unless they are
# mounted with local locks. They never share that of a directory.

_LOCAL_LOCKS = {"nolock", "local_lock=all", "local_lock=flock", "nobrl"}  # mount options of NFS and SMB
_REMOTE_WITH_LOCAL_LOCKS = {"gpfs", "beegfs", "fuse.sshfs", *BUCKETS}
_REMOTE = ("nfs", "cifs", "smb", "lustre", "ceph", "weka", "fuse.juicefs", "fuse.glusterfs", "fuse.ceph")

_files: WeakSet[IO[bytes]] = WeakSet()  # a fork closes them, or it would keep the locks of a parent that was killed
os.register_at_fork(after_in_child=lambda: [file.close() for file in _files])


def shares_locks(storage: Storage) -> bool:
    """Whether every machine that can write to a folder sees a file lock in it. Where not, take a lease."""
    if not storage.is_local:
        return False
    mount = mount_of(Path(storage.path()))
    if mount and mount.kind == "lustre":
        return "flock" in mount.options
    return mount is None or not (mount.options & _LOCAL_LOCKS or mount.kind in _REMOTE_WITH_LOCAL_LOCKS)


def can_lose_locks(storage: Storage) -> bool:
    """Return whether a file server keeps the locks of a local folder. It frees those of a machine that is cut off."""
    mount = mount_of(storage.local())
    return mount is not None and mount.kind.startswith(_REMOTE)


@contextmanager
def file_locked(path: Path, *, wait: bool) -> Iterator[None]:
    """Hold the lock while the block runs. Without `wait`, raises BlockingIOError if somebody else has it.

    The file exists only while it is locked, so a waiter may get the lock of one that has been deleted.
    """
    while True:
        with path.open("ab", buffering=0) as file:
            _files.add(file)
            if _lock(file.fileno(), path, wait):
                try:
                    yield
                finally:
                    with suppress(OSError):
                        if _lock(file.fileno(), path, wait=False):  # else the file is a successor's
                            path.unlink()
                        fcntl.flock(file, fcntl.LOCK_UN)  # a new fork may not have closed it yet
                return


def _lock(descriptor: int, path: Path, wait: bool) -> bool:
    """Lock an open file, and say whether it is still the one at `path`."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ESTALE):  # the second, if another machine has deleted it
            return False
        raise


# ----------------------------------------------------------------------------------------------------------------------
# A lock on an object store, which has none: a small object says who writes below it, and is renewed while they do.
#
# Who finds the object waits to see whether it changes: if it does, its owner lives, and `Held` is raised. One whose
# owner has died (at once, if that was a process of this container; else after `SILENT_S` without a renewal) is
# replaced. No clocks are compared. The holder writes through a claim (`attempts`), also to renew and to release the
# lease.

NAME = ".lease.json"
RENEW_S = 10.0
SILENT_S = 60.0
_SETTLE_S = 3.0  # two who replace an object at the same moment see after this whose was last
_POLL_S = 0.05
_LOST = 75  # exit code: EX_TEMPFAIL
_DAMAGED = {"id": None}
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
log = logging.getLogger("clipmill.lease")


class Held(Exception):
    """Somebody else holds it. The message says who."""


@contextmanager
def leased(
    storage: Storage,
    *,
    run: str = "",
    is_current: Callable[[], bool] | None = None,
    folder: str = "",
    wait: bool = False,
) -> Iterator[None]:
    """Hold the lease of a tree while the block runs. See `owned` for the arguments. Raises Held, or OSError.

    A renewal that finds a successor ends the process, unless the holder has `is_current` and so stops by itself.
    """
    home, over = Storage(storage.url(folder)), threading.Event()
    with fence.using([]), afresh():
        mine = _acquire(home, run, wait)

    def confirm() -> None:
        """Raise Held unless the lease is this holder's. On Azure, a predecessor can renew it late."""
        with afresh():
            found = _read(home)
        if found and found.get("id") not in (mine["id"], mine["replaces"]):
            raise Held(_said_of(found))

    def update(change: Callable[[], None]) -> bool:
        """Renew or release the lease, and return False if it is lost."""
        try:
            if is_current is None:
                confirm()
            elif not is_current():
                return False
            change()
        except Held, Revoked:
            return False
        except OSError as error:
            log.warning("%s: the lease could not be updated (%s); it ends after %g s", home.root, error, SILENT_S)
        return True

    def renew() -> None:
        while not over.wait(RENEW_S):
            mine["renewed"] += 1
            if not update(lambda: home.write(NAME, _bytes(mine))) and is_current is None:
                log.critical("%s: another clipmill has taken over", home.root)
                os._exit(_LOST)

    with claimed(storage, folder, confirm):
        thread = threading.Thread(target=with_claims(renew), daemon=True)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()
            with afresh():
                update(lambda: home.remove(NAME))


def _acquire(storage: Storage, run: str, wait: bool) -> dict[str, Any]:
    mine = {"id": secrets.token_hex(8), "host": socket.gethostname(), "pid": os.getpid(), "renewed": 0}
    mine |= {"born": _born(os.getpid()), "namespace": _namespace(), "run": run, "replaces": None}
    while (found := _read(storage)) != mine:  # a store may keep what it has reported as failed
        if not found:
            if _creates(storage, mine):
                if not _creates(storage, mine):  # only a store that ignores the condition accepts this
                    break
                log.warning("%s: this store ignores If-None-Match; waiting to rule out a second run", storage.root)
                time.sleep(_SETTLE_S)
            continue
        mine["replaces"] = found.get("id")
        if run and found.get("run") == run:
            storage.write(NAME, _bytes(mine))
        elif found is _DAMAGED or _is_dead(found) or _stays_silent(storage, found, wait):
            storage.write(NAME, _bytes(mine))
            time.sleep(_SETTLE_S)
    return mine


def _creates(storage: Storage, lease: dict[str, Any]) -> bool:
    try:
        storage.create(NAME, _bytes(lease))
    except FileExistsError:
        return False
    return True


def _stays_silent(storage: Storage, owner: dict[str, Any], wait: bool) -> bool:
    """Return whether the lease stays as it is for `SILENT_S`. Without `wait`, a renewal raises Held."""
    message = f"{storage.root}: {_said_of(owner)}; waiting up to {SILENT_S:g} s to see whether it is still running"
    log.log(logging.DEBUG if wait else logging.WARNING, "%s", message)
    began = time.monotonic()
    while (waited_s := time.monotonic() - began) < SILENT_S:
        time.sleep(max(_POLL_S, waited_s / 10))
        if (found := _read(storage)) != owner:
            if found and not wait:
                raise Held(_said_of(found))
            return False
    return True


def _is_dead(owner: dict[str, Any]) -> bool:
    """Whether the owner was a process that this one could see, and is no more. Containers may share a hostname."""
    is_visible = _namespace() is not None and owner.get("namespace") == _namespace()
    return is_visible and _born(owner.get("pid")) != owner.get("born")


def _namespace() -> str | None:
    """What processes that see each other have in common: the machine's boot, the PID namespace and the user."""
    try:
        return f"{_BOOT_ID.read_text().strip()} {os.readlink('/proc/self/ns/pid')} {os.getuid()}"
    except OSError:
        return None


def _born(pid: object) -> str | None:
    """What tells a process from a later one of the same number: when the machine and the process started."""
    try:
        boot = _BOOT_ID.read_text().strip()
        return f"{boot} {Path(f'/proc/{pid}/stat').read_text().rpartition(')')[2].split()[19]}"
    except OSError, IndexError:
        return None


def _said_of(owner: dict[str, Any]) -> str:
    return f"process {owner.get('pid')} on {owner.get('host')} is writing to it now"


def _read(storage: Storage) -> dict[str, Any]:
    """What the object says; empty without one."""
    storage.fs.invalidate_cache()
    try:
        return parse_record(dict, storage.read(NAME), storage.url(NAME)) or _DAMAGED
    except FileNotFoundError:
        return {}
    except DamagedRecord:
        return _DAMAGED


def _bytes(content: dict[str, Any]) -> bytes:
    return json.dumps(content).encode()
