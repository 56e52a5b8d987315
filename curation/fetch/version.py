"""Tell whether a file has changed at the same size: by its metadata first, and by all of its bytes if that differs."""

import hashlib
import os
import zlib
from collections.abc import Mapping
from typing import Any

_CHUNK_BYTES = 4 << 20
_REMOTE_KEYS = ("ETag", "etag", "Last-Modified", "LastModified", "last_modified", "updated", "mtime", "created")
"""What fsspec's file systems call a content hash or a modification time, the most telling first."""


def local_version(stat: os.stat_result) -> int:
    """With the inode's change time, because `cp -p` and tag editors put the modification time back."""
    return combined(stat.st_mtime_ns, stat.st_ctime_ns)


def remote_version(entry: Mapping[str, Any]) -> int | None:
    """Of what fsspec says about a file; None if that holds nothing of the kind."""
    return next((combined(str(entry[key])) for key in _REMOTE_KEYS if entry.get(key)), None)


def combined(*values: int | str | None) -> int:
    """One number that changes with any of these, and fits a signed 64-bit column."""
    return int.from_bytes(hashlib.blake2b(repr(values).encode(), digest_size=7).digest())


def checksum(path: str) -> int | None:
    """CRC-32 of a whole file, of which `source_id` reads only samples. None if it cannot be read."""
    if not os.path.isfile(path):  # to open a pipe would wait for whoever writes to it
        return None
    crc = 0
    try:
        with open(path, "rb") as file:
            while chunk := file.read(_CHUNK_BYTES):
                crc = zlib.crc32(chunk, crc)
    except OSError:
        return None
    return crc
