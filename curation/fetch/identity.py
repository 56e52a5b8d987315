"""Names that come from content: the same footage has the same ids in every job, on every machine, under every path."""

import hashlib
import os
import sys
import zlib
from collections.abc import Mapping
from typing import Any, BinaryIO

ID_BYTES = 16
SAMPLE_BYTES = 1 << 20
SAMPLES = 16
"""A file of up to SAMPLES blocks is hashed whole. A longer one is hashed by its size and SAMPLES blocks, evenly spaced
from the first byte to the last: 16 MiB read, whatever its length. Two films of the same size that agree in all sixteen
megabytes, of which the ends hold their headers and indexes, are taken for the same film."""


def source_id(file: BinaryIO, size: int) -> str:
    """Content hash of a seekable binary file of `size` bytes: 32 hexadecimal digits.

    Raises:
        OSError: the file cannot be read.
    """
    digest = hashlib.blake2b(digest_size=ID_BYTES, person=b"clipmill-source1")
    digest.update(size.to_bytes(8, "little"))
    if size <= SAMPLES * SAMPLE_BYTES:
        offsets = list(range(0, size, SAMPLE_BYTES))
    else:
        last = size - SAMPLE_BYTES
        offsets = [last * k // (SAMPLES - 1) for k in range(SAMPLES)]
    for offset in offsets:
        file.seek(offset)
        digest.update(file.read(SAMPLE_BYTES))
    return digest.hexdigest()


def clip_id(source: str, start_pts: int, end_pts: int, mode: str) -> str:
    """Name of the clip [start_pts, end_pts) of a source, cut in `mode`: 32 hexadecimal digits."""
    text = f"{source}/{start_pts}/{end_pts}/{mode}"
    return hashlib.blake2b(text.encode(), digest_size=ID_BYTES, person=b"clipmill-clip-01").hexdigest()


# ----------------------------------------------------------------------------------------------------------------------
# Tell whether a file has changed at the same size: by its metadata first, and by all of its bytes if that differs.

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


def checksum(path: str, size: int = sys.maxsize) -> int | None:
    """CRC-32 of a whole file, of which `source_id` reads only samples, or of its start. None if it cannot be read."""
    if not os.path.isfile(path):  # to open a pipe would wait for whoever writes to it
        return None
    crc = 0
    try:
        with open(path, "rb") as file:
            while chunk := file.read(min(_CHUNK_BYTES, size - file.tell())):
                crc = zlib.crc32(chunk, crc)
    except OSError:
        return None
    return crc
