"""A disk on which no file can grow any more, for this process."""

import resource
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch


@contextmanager
def full_disk(bytes: int = 1024) -> Iterator[None]:
    """While the block runs, a write beyond so many bytes of a file fails (with "File too large")."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (bytes, hard))
    try:
        with patch("sys.dont_write_bytecode", True):  # else a late import leaves a truncated .pyc file
            yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
