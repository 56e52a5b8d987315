"""Files as one tar, which is streamed: a model or an export can have many gigabytes."""

import time
from collections.abc import Iterator, Mapping
from urllib.parse import quote

from fastapi.responses import StreamingResponse

from curation.storage.storage import Storage
from curation.storage.tars import END, header, padding

_CHUNK_BYTES = 8 << 20


def tar_of(
    storage: Storage, name: str, stored: Mapping[str, int], made: Mapping[str, bytes] | None = None
) -> StreamingResponse:
    """Answer with a tar that unpacks to the folder `name`.

    Args:
        stored: the files to take from `storage`, with their sizes.
        made: further files, with their content. They replace stored ones of the same name.
    """
    contents = made or {}
    sizes = {**stored, **{file: len(content) for file, content in contents.items()}}
    now = int(time.time())
    headers = {file: header(f"{name}/{file}", size, now) for file, size in sizes.items()}

    def body() -> Iterator[bytes]:
        for file, size in sizes.items():
            yield headers[file]
            yield from [contents[file]] if file in contents else _chunks(storage, file, size)
            yield padding(size)
        yield END

    total = sum(len(headers[file]) + size + len(padding(size)) for file, size in sizes.items()) + len(END)
    about = {
        "Content-Length": str(total),
        "Content-Disposition": f"attachment; filename*=UTF-8''{quote(name)}.tar",
        "X-Accel-Buffering": "no",  # nginx would keep what a slow client has not taken in a temporary file
    }
    return StreamingResponse(body(), media_type="application/x-tar", headers=about)


def all_files(storage: Storage, folder: str = "") -> dict[str, int]:
    """Return the sizes of the files below a folder, by their paths. Raises OSError."""
    prefix = f"{folder}/" if folder else ""
    sizes = {prefix + file: storage.size(prefix + file) for file in storage.list(folder)}
    for inner in sorted(storage.folders(folder)):
        sizes |= all_files(storage, prefix + inner)
    return sizes


def _chunks(storage: Storage, file: str, size: int) -> Iterator[bytes]:
    """Raises OSError for a file that has changed, so that the download fails rather than holding a part of it."""
    for offset in range(0, size, _CHUNK_BYTES):
        yield storage.read_range(file, offset, min(_CHUNK_BYTES, size - offset))
    if storage.size(file) != size:
        raise OSError(f"{storage.url(file)} has changed while it was downloaded")
