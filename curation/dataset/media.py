"""Where the tar is that a clip's `media_file` names.

A plain name lies in the dataset's own `media/`. In a merged dataset, `KEY/NAME` is the `media_file` NAME of the part
with this key (`curation.dataset.parts`), which may be a merged dataset itself.
"""

import errno
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from fsspec.implementations.local import LocalFileSystem

from curation.dataset.parts import read_parts
from curation.storage.byte_ranges import ByteRange, nearby_runs
from curation.storage.storage import Storage

_GAP_BYTES = 128 << 10  # between two clips; to fetch it takes a store less time than another request


def is_in_part(media_file: str) -> bool:
    return "/" in (media_file or "")


class Media:
    """The tars of one dataset. What goes wrong is an OSError."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._parts: dict[str, Media] = {}

    def locate(self, media_file: str) -> tuple[Storage, str]:
        """The dataset that holds the tar, and its path in there."""
        key, slash, name = (media_file or "").partition("/")
        if not slash:
            return self._storage, f"media/{media_file}"
        part = self._parts.get(key) or self._open_parts().get(key)  # a merge may have added it since
        if part is None:
            raise FileNotFoundError(errno.ENOENT, f"parts.json has no part {key}", self._storage.url("parts.json"))
        return part.locate(name)

    def forget_parts(self) -> None:
        """Look the parts up again: a tar that seems missing may be in one that was moved and merged again."""
        self._parts = {}

    def read(self, media_file: str, offset: int, size: int) -> bytes:
        try:
            return self._read(media_file, offset, size)
        except FileNotFoundError:
            if not is_in_part(media_file):
                raise
        self.forget_parts()
        return self._read(media_file, offset, size)

    def _read(self, media_file: str, offset: int, size: int) -> bytes:
        storage, path = self.locate(media_file)
        return storage.read_range(path, offset, size)

    def read_many(self, ranges: Sequence[tuple[str, int, int]]) -> list[bytes | Exception]:
        """`read` of each, or why it failed. An object store gets the requests at once, and one for neighbours."""
        found = self._read_many(ranges)
        absent = (name for (name, _, _), each in zip(ranges, found, strict=True) if isinstance(each, FileNotFoundError))
        if not any(map(is_in_part, absent)):
            return found
        self.forget_parts()
        return self._read_many(ranges)

    def _read_many(self, ranges: Sequence[tuple[str, int, int]]) -> list[bytes | Exception]:
        found: dict[int, bytes | Exception] = {}
        requests: dict[Any, list[ByteRange]] = defaultdict(list)  # by file system
        for number, (media_file, offset, size) in enumerate(ranges):
            try:
                storage, path = self.locate(media_file)
                requests[storage.fs].append(ByteRange(storage.path(path), offset, offset + size, number))
            except OSError as error:
                found[number] = error
        for fs, some in requests.items():
            runs = nearby_runs(some, 0 if isinstance(fs, LocalFileSystem) else _GAP_BYTES)
            paths, starts = [run[0].path for run in runs], [run[0].start for run in runs]
            ends = [max(each.end for each in run) for run in runs]
            for run, start, data in zip(
                runs, starts, fs.cat_ranges(paths, starts, ends, on_error="return"), strict=True
            ):
                for each in run:
                    found[each.number] = (
                        data if isinstance(data, Exception) else data[each.start - start : each.end - start]
                    )
        return [found[number] for number in range(len(ranges))]

    def names(self) -> set[str]:
        """Every `media_file` whose tar is there."""
        return set(self.sizes())

    def sizes(self) -> dict[str, int]:
        """The bytes of each of those tars."""
        found = {name: size for name, (size, *_) in self._storage.stamps("media").items()}
        for key, part in self._open_parts().items():
            found |= {f"{key}/{name}": size for name, size in part.sizes().items()}
        return found

    def _open_parts(self) -> dict[str, Media]:
        merged = read_parts(self._storage)
        try:
            parts = merged.parts if merged else ()
            opened = {part.key: Media(Storage(part.location(self._storage))) for part in parts}
        except (ValueError, ImportError) as error:  # the package of a part's store is not installed here
            raise OSError(f"{self._storage.url('parts.json')}: {error}") from None
        self._parts = opened
        return opened


def missing(media_file: str) -> str:
    """What a user is told about a tar that is not there."""
    if not is_in_part(media_file):
        return f"media/{media_file} is missing"
    key, _, name = media_file.partition("/")
    return f"part {key} of parts.json has no media/{name}; if it has moved or changed, run `clipmill merge` again"
