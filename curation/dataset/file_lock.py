"""A lock on a file of a dataset, which ends with its process.

NFS and some cluster file systems share the lock of a file that is open for writing between machines, unless they are
mounted with local locks. They never share that of a directory.
"""

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO
from weakref import WeakSet

from curation.dataset.storage import Storage
from curation.mounts import BUCKETS, mount_of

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
