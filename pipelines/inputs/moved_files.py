"""Recognise the videos of a dataset under new names, after their folder or the files were renamed or moved."""

import os
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Any

from curation.errors import CannotDecode
from curation.fetch.archives import Archives
from curation.fetch.identity import checksum, source_id
from curation.fetch.input_policy import Forbidden
from curation.fetch.local_file import fetched
from curation.fetch.member import file_name
from pipelines.catalog.dataset import Dataset
from pipelines.inputs.found import Found
from pipelines.inputs.sources import is_there
from pipelines.inputs.survey import Survey
from workers.tasks import in_threads

_THREADS = 8
_AT_ONCE = 32  # neighbours share an open archive

_Key = tuple[Any, ...]
"""Equal for files with the same content."""


def moved_files(
    work: Survey, dataset: Dataset, fps: float | None, show: Callable[[int, int], None]
) -> dict[str, Found]:
    """By the uri of a source that is no longer there, or was signed again, the new source with its content.

    `fps`: of folders of frames. `show` is told how many files of how many have been read.
    """
    moved = work.signed_again()
    old_uris, new = work.perhaps_moved()
    renewed = {each.uri for each in moved.values()}
    new = [each for each in new if each.uri not in renewed]
    are_there = in_threads(is_there, zip(map(work.address, old_uris)), _THREADS)
    gone = [uri for uri, there in zip(old_uris, are_there, strict=True) if not there]
    if not gone:
        return moved
    sources = dataset.sources(gone)
    originals = dataset.sources(sources["duplicate_of"].drop_null().to_pylist())
    content = {row["source_uri"]: row for row in originals.to_pylist()}
    old: dict[_Key, list[str]] = defaultdict(list)
    for row in sorted(sources.to_pylist(), key=lambda row: row["status"] == "duplicate"):
        for key in _keys_of(row, content.get(row["duplicate_of"], row)):
            old[key].append(row["source_uri"])

    def claim(file: Found, keys: list[_Key]) -> bool:
        uri = next((uri for key in keys for uri in old.get(key, ()) if uri not in moved), None)
        if uri is not None:
            moved[uri] = file
        return uri is not None

    # Renaming a folder changes nothing about its files, so these need not be read.
    unknown = [each for each in new if not claim(each, [("version", each.size, each.version, file_name(each.uri))])]
    sizes = set(sources["size_bytes"].to_pylist())
    unknown = [each for each in unknown if each.size in sizes]
    for done, (file, keys) in enumerate(_read(unknown, work, fps), 1):
        claim(file, keys)
        show(done, len(unknown))
    return moved


def _keys_of(row: dict[str, Any], original: dict[str, Any]) -> Iterator[_Key]:
    """`original`: the row itself or, since a copy is not read whole, that of the video which it is a copy of."""
    size = row["size_bytes"]
    if row["file_version"] is not None:
        yield "version", size, row["file_version"], file_name(row["source_uri"])
    if original["checksum"] is not None:
        yield "checksum", size, original["checksum"]
    elif original["source_id"] is not None:
        yield "id", original["source_id"]


def _read(files: list[Found], work: Survey, fps: float | None) -> Iterator[tuple[Found, list[_Key]]]:
    calls = ((files[start : start + _AT_ONCE], work, fps) for start in range(0, len(files), _AT_ONCE))
    for some in in_threads(_with_keys, calls, _THREADS):
        yield from some


def _with_keys(files: list[Found], work: Survey, fps: float | None) -> list[tuple[Found, list[_Key]]]:
    found: list[tuple[Found, list[_Key]]] = []
    with closing(Archives()) as archives:
        for file in files:
            with (
                suppress(CannotDecode, Forbidden, OSError),  # a worker will say what is wrong with it
                fetched(work.address(file.uri), {"fps": fps} if fps else {}, archives) as source,
                open(source.path, "rb") as opened,
            ):
                identity = source_id(opened, os.path.getsize(source.path))
                found.append((file, [("checksum", file.size, checksum(source.path)), ("id", identity)]))
    return found
