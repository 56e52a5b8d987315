"""Flush local files and folders to the disk, so that they survive a power cut.

A file's content and its name are flushed separately: the name is part of its folder.
"""

import errno
import os
from contextlib import suppress

_UNSUPPORTED = (errno.EINVAL, errno.ENOTSUP, errno.ENOSYS)  # some FUSE and SMB mounts cannot sync a folder


def sync(path: str) -> None:
    """Wait until a file's content, or the names in a folder, are on the disk. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
    finally:
        os.close(descriptor)


def sync_folder(path: str) -> None:
    """Sync a folder, unless it is gone or this user may not list it."""
    with suppress(FileNotFoundError, PermissionError):
        sync(path)


def make_folder(path: str) -> None:
    """Create a folder and its missing parents, and sync the name of each."""
    if not path or os.path.isdir(path):
        return
    parent = os.path.dirname(path)
    if not os.path.exists(parent):
        make_folder(parent)
    os.makedirs(path, exist_ok=True)
    sync_folder(parent)
