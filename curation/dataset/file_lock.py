"""A lock on a file of a dataset, which ends with its process.

NFS and some cluster file systems share the lock of a file that is open for writing between machines, unless they are
mounted with local locks. They never share that of a directory.
"""

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from curation.dataset.storage import Storage
from curation.mounts import mount_of

_LOCAL_LOCKS = {
    "nolock",
    "local_lock=all",
    "local_lock=flock",
    "nobrl",
}
"""Mount options of NFS and SMB."""
_REMOTE_WITH_LOCAL_LOCKS = {"gpfs", "beegfs", "fuse.sshfs", "fuse.s3fs", "fuse.gcsfuse", "fuse.rclone"}


def shares_locks(storage: Storage) -> bool:
    """Whether every machine that can write to a folder sees a file lock in it. Where not, take a lease."""
    if not storage.is_local:
        return False
    mount = mount_of(Path(storage.path()))
    if mount and mount.kind == "lustre":
        return "flock" in mount.options
    return mount is None or not (mount.options & _LOCAL_LOCKS or mount.kind in _REMOTE_WITH_LOCAL_LOCKS)


@contextmanager
def file_locked(path: Path, *, wait: bool) -> Iterator[None]:
    """Hold the lock while the block runs. Without `wait`, raises BlockingIOError if somebody else has it.

    The file exists only while it is locked, so a waiter may get the lock of one that has been deleted.
    """
    while True:
        with path.open("a") as file:
            if _lock(file.fileno(), path, wait):
                try:
                    yield
                finally:
                    path.unlink(missing_ok=True)
                    fcntl.flock(file, fcntl.LOCK_UN)  # closing is not enough if a fork has the file open too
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
