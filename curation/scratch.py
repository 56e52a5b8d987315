"""Temporary folders for footage, which outlast a killed process only until the next job or takedown on its machine.

Each is locked while it is in use, and the system releases the locks of a process however it ends.
"""

import fcntl
import os
import shutil
import socket
import tempfile
import weakref
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

_open: weakref.WeakSet[ScratchFolder] = weakref.WeakSet()


class ScratchFolder:
    """A new folder, `name`. It is deleted by `cleanup`, at the end of a block, or with this object."""

    def __init__(self) -> None:
        while True:  # another process may clear it before it is locked
            self.name = tempfile.mkdtemp(prefix=_prefix())
            with suppress(FileNotFoundError):
                descriptor = os.open(self.name, os.O_RDONLY)
                self.cleanup = weakref.finalize(self, _delete, self.name, descriptor, os.getpid())
                with suppress(OSError):  # where there are no locks, nothing is cleared either
                    fcntl.flock(descriptor, fcntl.LOCK_SH)
                if os.path.isdir(self.name):
                    break
        _open.add(self)

    def __enter__(self) -> str:
        return self.name

    def __exit__(self, *_: object) -> None:
        self.cleanup()


def _delete(folder: str, descriptor: int, owner: int) -> None:
    if os.getpid() == owner:  # not in a fork
        shutil.rmtree(folder, ignore_errors=True)
    os.close(descriptor)


@contextmanager
def scratch_file() -> Iterator[IO[bytes]]:
    """Give an empty file with a name."""
    with ScratchFolder() as folder, open(f"{folder}/file", "w+b") as file:
        yield file


def clear_abandoned() -> None:
    """Delete the folders of processes that have ended."""
    for folder in Path(tempfile.gettempdir()).glob(f"{_prefix()}*"):
        with suppress(OSError):
            descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(folder)
            finally:
                os.close(descriptor)


def clear_own() -> None:
    """Delete the folders of this process, which is about to end without unwinding."""
    for folder in list(_open):
        folder.cleanup()


def _prefix() -> str:
    """Machines can share a temporary folder, but not its locks."""
    return f"clipmill-scratch-{zlib.crc32(os.fsencode(socket.gethostname())):08x}-"
