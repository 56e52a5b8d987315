"""Compare a dataset's sources with their files as they are now."""

import os
import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, Literal, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CONTENT_ID
from curation.dataset.video_identity import NAMESAKE_SUFFIX, video_id
from curation.errors import CannotDecode
from curation.fetch.archives import Archives
from curation.fetch.identity import checksum, source_id
from curation.fetch.input_policy import Forbidden
from curation.fetch.local_file import fetched
from curation.fetch.location import local_path
from curation.fetch.member import file_name
from curation.source import failed_row
from pipelines import hooks
from pipelines.catalog.dataset import Dataset
from pipelines.inputs._given import CHANGED
from pipelines.inputs.found import Found
from pipelines.inputs.sources import absolute, is_there
from pipelines.inputs.survey import Survey, Touched
from workers.tasks import in_threads

# ----------------------------------------------------------------------------------------------------------------------
# Find the sources of a dataset whose files have other content than when they were curated.
#
# Another size is enough. Another modification time is not: a folder that was copied or touched must not be curated
# again, so these files are read and compared.
#
# Other content is another video, as on a camera's next card. So the earlier one keeps its clips, under another name.

_THREADS = 8
_AT_ONCE = 32  # neighbours share an open archive

Row = dict[str, Any]
_Content = Literal["same", "repaired", "other", "unreadable"]
"""`repaired`: only bytes outside the samples of its id differ, so it is the same video, and is curated again."""


class Changes(NamedTuple):
    rows: list[Row]
    """For `sources/`. They forget changed files that gave no clip, and note the new version of unchanged ones."""
    displaced: dict[str, Found]
    """By its path, the new name of each video with clips whose file has other content now."""


def changed_files(work: Survey, dataset: Dataset, fps: float | None, show: Callable[[int, int], None]) -> Changes:
    """`fps`: of folders of frames. `show` is told how many files of how many have been compared."""
    touched, changed = work.touched(), set(work.resized())
    if not (touched or changed):
        return Changes([], {})
    sources = dataset.sources([*touched, *changed])
    rows, repaired, done = [], set[str](), 0
    for some in in_threads(partial(_compare, work), _batches(sources, touched, fps), _THREADS):
        rows += [row for row, content in some if content == "same"]
        changed.update(row["source_uri"] for row, content in some if content == "other")
        repaired.update(row["source_uri"] for row, content in some if content == "repaired")
        show(done := done + len(some), len(touched))
    truncated = _having(sources.filter(pc.field("reason") == "truncated"), "source_uri", list(changed)).to_pylist()
    completed = [row for row in truncated if _is_start_of_file(work.address(row["source_uri"]), row)]
    edited = hooks.call("videos_with_choices", dataset) if completed else set()  # these name the shorter content
    repaired.update(row["source_uri"] for row in completed if video_id(row) not in edited)
    changed -= repaired
    displaced = {}
    for row in _having(sources.filter(pc.field("clips") > 0), "source_uri", list(changed)).to_pylist():
        name = f"{row['source_uri']}#{row['source_id'][:8]}"
        displaced[row["source_uri"]] = Found(name, row["size_bytes"], None, row["file_version"])
    changed |= repaired
    changed.update(work.copies_of(list(changed)))  # a displaced video then moves to the path of its copy
    changed -= displaced.keys()
    rows = [row for row in rows if row["source_uri"] not in changed]
    rows += [changed_row(uri) for uri in sorted(changed)]
    return Changes(rows, displaced)


def _is_start_of_file(uri: str, row: Row) -> bool:
    """Whether a video was curated while it was being copied."""
    with suppress(CannotDecode, Forbidden, OSError), closing(Archives()) as archives, fetched(uri, {}, archives) as now:
        return row["checksum"] is not None and checksum(now.path, row["size_bytes"]) == row["checksum"]
    return False


def changed_row(uri: str) -> Row:
    """Return the row that stands for a path until its new content is curated."""
    return failed_row(uri, CHANGED, "its content has changed")


def displaced_in(work: Survey, places: Sequence[str]) -> list[str]:
    """Return the uris of the videos that were earlier at one of these paths, or in one of these folders or archives."""
    folders = tuple(f"{absolute(place).rstrip('/')}/" for place in places)
    found = []
    for uri in work.displaced() if places else ():
        path = work.address(re.sub(NAMESAKE_SUFFIX, "", uri))
        if any(f"{each}/".startswith(folders) for each in (path, path.rpartition("::")[2])):
            found.append(uri)
    return found


def _having(sources: pa.Table, column: str, values: Sequence[str]) -> pa.Table:
    return sources.filter(pc.is_in(sources[column], pa.array(values, pa.string())))


def _batches(sources: pa.Table, touched: dict[str, Touched], fps: float | None) -> Iterator[tuple[Any, ...]]:
    for batch in _having(sources, "source_uri", list(touched)).to_batches(_AT_ONCE):
        yield [(row, touched[row["source_uri"]]) for row in batch.to_pylist()], fps


def _compare(work: Survey, files: list[tuple[Row, Touched]], fps: float | None) -> list[tuple[Row, _Content]]:
    """Each row with its file's present version, and what that file holds now."""
    found: list[tuple[Row, _Content]] = []
    with closing(Archives()) as archives:
        for row, now in files:
            try:
                content = _content(work.address(row["source_uri"]), row, now, archives, fps)
            except CannotDecode, Forbidden, OSError:
                content = "unreadable"
            found.append((row | {"file_version": now.version}, content))
    return found


def _content(uri: str, row: Row, now: Touched, archives: Archives, fps: float | None) -> _Content:
    is_first_look = row["file_version"] is None  # earlier releases noted no version
    if row["checksum"] is None:
        has_id = row[CONTENT_ID] is not None or (row["source_id"] is not None and not now.has_spans)
        if not has_id or (is_first_look and local_path(uri) is None):
            return "same" if is_first_look else "other"
    with fetched(uri, {"fps": fps} if fps else {}, archives) as source:
        if row["checksum"] is not None and (crc := checksum(source.path)) in (None, row["checksum"]):
            return "unreadable" if crc is None else "same"
        with open(source.path, "rb") as file:
            if source_id(file, os.path.getsize(source.path)) != video_id(row):
                return "other"
    return "same" if row["checksum"] is None else "repaired"


# ----------------------------------------------------------------------------------------------------------------------
# Recognise the videos of a dataset under new names, after their folder or the files were renamed or moved.

_LOOKUP_THREADS = 8
_LOOKUPS_AT_ONCE = 32  # neighbours share an open archive

_Key = tuple[Any, ...]
"""Equal for files with the same content."""


def moved_files(
    work: Survey, dataset: Dataset, fps: float | None, show: Callable[[int, int], None]
) -> dict[str, Found]:
    """By the uri of a source that is no longer there, the new source with its content.

    `fps`: of folders of frames. `show` is told how many files of how many have been read.
    """
    moved: dict[str, Found] = {}
    old_uris, new = work.perhaps_moved()
    are_there = in_threads(_has_file, zip(map(work.address, old_uris)), _LOOKUP_THREADS)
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


def _has_file(uri: str) -> bool:
    return not re.search(NAMESAKE_SUFFIX, uri) and is_there(uri)


def _keys_of(row: dict[str, Any], original: dict[str, Any]) -> Iterator[_Key]:
    """`original`: the row itself or, since a copy is not read whole, that of the video which it is a copy of."""
    size = row["size_bytes"]
    if row["file_version"] is not None:
        yield "version", size, row["file_version"], file_name(row["source_uri"])
    if original["checksum"] is not None:
        yield "checksum", size, original["checksum"]
    elif original["source_id"] is not None:
        yield "id", video_id(original)


def _read(files: list[Found], work: Survey, fps: float | None) -> Iterator[tuple[Found, list[_Key]]]:
    calls = ((files[start : start + _LOOKUPS_AT_ONCE], work, fps) for start in range(0, len(files), _LOOKUPS_AT_ONCE))
    for some in in_threads(_with_keys, calls, _LOOKUP_THREADS):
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
