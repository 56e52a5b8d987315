"""A finished model as a tar, which is streamed: a large one has many gigabytes."""

import tarfile
import time
from collections.abc import Iterator
from urllib.parse import quote

from fastapi.responses import StreamingResponse

from curation.dataset.storage import Storage

_CHUNK_BYTES = 8 << 20
_END = bytes(2 * tarfile.BLOCKSIZE)


def tar_of(storage: Storage, name: str) -> StreamingResponse:
    """Answer with a tar that unpacks to the folder `name`. Raises OSError."""
    sizes = dict(_sizes(storage, ""))
    headers = {file: _header(f"{name}/{file}", size) for file, size in sizes.items()}

    def body() -> Iterator[bytes]:
        for file, size in sizes.items():
            yield headers[file]
            for offset in range(0, size, _CHUNK_BYTES):
                yield storage.read_range(file, offset, min(_CHUNK_BYTES, size - offset))
            yield _padding(size)
        yield _END

    total = sum(len(headers[file]) + size + len(_padding(size)) for file, size in sizes.items()) + len(_END)
    about = {"Content-Length": str(total), "Content-Disposition": f"attachment; filename*=UTF-8''{quote(name)}.tar"}
    return StreamingResponse(body(), media_type="application/x-tar", headers=about)


def _sizes(storage: Storage, folder: str) -> Iterator[tuple[str, int]]:
    prefix = f"{folder}/" if folder else ""
    for file in storage.list(folder):
        yield prefix + file, storage.size(prefix + file)
    for inner in sorted(storage.folders(folder)):
        yield from _sizes(storage, prefix + inner)


def _header(name: str, size: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size, member.mtime = size, int(time.time())
    return member.tobuf()


def _padding(size: int) -> bytes:
    return bytes(-size % tarfile.BLOCKSIZE)
