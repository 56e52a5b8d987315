"""A full temporary folder is reported as that, and not as a full output."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager

_FULL_DISK = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


@contextmanager
def writing_scratch(path: str | os.PathLike[str]) -> Iterator[None]:
    """Name this temporary file and the way out if the block fills its disk. A failed `write` names no file itself."""
    try:
        yield
    except OSError as error:
        if error.errno not in _FULL_DISK or error.filename not in (None, os.fspath(path)):
            raise
        reason = f"{os.strerror(error.errno)}; free space there, or name another folder in TMPDIR"
        raise OSError(error.errno, reason, os.fspath(path)) from error
