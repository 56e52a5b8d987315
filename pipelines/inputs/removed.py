"""`removed.jsonl`: the videos that `clipmill remove` took out of a dataset, one per line. No job adds them again.

It is text, so that deleting a line is all it takes to let a video back in.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from functools import reduce
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.parts import NAME as PARTS
from curation.dataset.schema import SOURCES
from curation.dataset.video_identity import FILE_COLUMNS, VIDEO_COLUMNS, file_keys, video_ids
from curation.storage.storage import Storage
from curation.url_secrets import without_passwords
from pipelines.errors import Refused
from pipelines.inputs.uploads import delete_uploads

NAME = "removed.jsonl"
_MERGED = {"merged": "keep this line: a Clipmill that stops at it is too old to remove videos from the parts too"}
"""The first line in a merged dataset. Earlier releases take it for damaged, and refuse `remove`."""
_LISTS = ("clip_ids", "aliases", "copies")
COLUMNS = ["status", *VIDEO_COLUMNS, *FILE_COLUMNS]
"""The columns of `sources/` that `is_removed` reads."""


class Removed(NamedTuple):
    """One name of a removed video. `clip_ids` are kept to find the video in exported folders later.

    `aliases` recognise it whatever spans are taken of it: its content hash, and its file's size and checksum.
    `copies` are the clips of other videos that have the same footage.
    """

    source_uri: str
    source_id: str | None = None
    clip_ids: tuple[str, ...] = ()
    aliases: tuple[str, ...] = ()
    copies: tuple[str, ...] = ()

    def differs_in(self, size_bytes: int | None) -> bool:
        """Return whether its file is known to have had another size."""
        sizes = {alias.partition("/")[0] for alias in self.aliases if "/" in alias}
        return size_bytes is not None and bool(sizes) and str(size_bytes) not in sizes


def read_removed(storage: Storage) -> list[Removed]:
    """Raises Refused for a damaged line: ignoring it would bring a video back."""
    try:
        lines = storage.read(NAME).splitlines()
    except FileNotFoundError:
        return []
    found = []
    for number, line in enumerate(lines, start=1):
        try:
            if line.strip() and (data := json.loads(line)) != _MERGED:
                found.append(_entry(data))
        except ValueError, TypeError, KeyError:
            raise Refused(f"{storage.url(NAME)}: line {number} is damaged; correct or delete it") from None
    return found


def _entry(data: Any) -> Removed:
    entry = Removed(data["source_uri"], data.get("source_id"), *(tuple(data.get(key, ())) for key in _LISTS))
    if not isinstance(entry.source_uri, str):
        raise TypeError
    return entry


def add_removed(storage: Storage, more: Iterable[Removed]) -> None:
    """Add entries that are not there yet. The caller holds the dataset's lock."""
    _write(storage, [*read_removed(storage), *more])


def _write(storage: Storage, removed: Iterable[Removed]) -> None:
    entries: dict[tuple[str, str | None], Removed] = {}
    for each in removed:
        known = entries.get(each[:2], each)
        lists = (tuple(sorted({*getattr(known, key), *getattr(each, key)})) for key in _LISTS)
        entries[each[:2]] = Removed(each.source_uri, each.source_id, *lists)
    lines = [_MERGED] if storage.exists(PARTS) else []
    lines += [each._asdict() for each in entries.values()]
    storage.write(NAME, "".join(json.dumps(each) + "\n" for each in lines).encode())


def hide_removed_passwords(storage: Storage) -> None:
    """Rewrite a list whose URLs have their passwords. The caller holds the dataset's lock."""
    removed = read_removed(storage)
    hidden = [each._replace(source_uri=without_passwords(each.source_uri)) for each in removed]
    if hidden != removed:
        _write(storage, hidden)


def identities(videos: Iterable[Removed]) -> set[str]:
    """Return everything by which the content of these videos is known."""
    return {name for each in videos for name in (each.source_id, *each.aliases) if name}


def aliases_of(sources: pa.Table) -> list[pa.ChunkedArray]:
    """Return the columns of `Removed.aliases` for rows of `sources/`."""
    return [video_ids(sources), *([file_keys(sources)] if set(FILE_COLUMNS) <= set(sources.column_names) else [])]


def _has_content(sources: pa.Table, known: set[str]) -> pa.ChunkedArray:
    values = pa.array(known, pa.string())
    return reduce(pc.or_, (pc.is_in(each, values) for each in (sources["source_id"], *aliases_of(sources))))


def is_removed(sources: pa.Table, videos: Sequence[Removed]) -> pa.ChunkedArray:
    """Which rows of another dataset's `sources/` are of these videos.

    The content decides where both sides know it, since two datasets can have different videos under one path.
    """

    def among(column: str, values: Iterable[str | None]) -> pa.ChunkedArray:
        return pc.is_in(sources[column], pa.array(set(values) - {None}, pa.string()))

    by_content = _has_content(sources, identities(videos))
    by_name = among("source_uri", (each.source_uri for each in videos if each.source_id is None))
    unread = pc.and_(pc.equal(sources["status"], "failed"), among("source_uri", (each.source_uri for each in videos)))
    return pc.or_(pc.or_(by_content, by_name), unread)


class Blocklist:
    """Recognizes a removed video that a job has found under another name."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._ids = identities(read_removed(storage))

    def __contains__(self, source_id: str | None) -> bool:
        return source_id in self._ids

    def among(self, sources: pa.Table) -> pa.ChunkedArray:
        """Return which rows of `sources/` are of such a video."""
        return _has_content(sources, self._ids)

    def blocks(self, row: Mapping[str, Any]) -> bool:
        """Whether a row of `sources/` is of such a video. Its name is then listed too, so it is not read again."""
        if not self._ids or not self.among(pa.Table.from_pylist([row], SOURCES))[0].as_py():
            return False
        add_removed(self._storage, [Removed(row["source_uri"], row.get("source_id"))])
        delete_uploads(self._storage, [row["source_uri"]])
        return True
