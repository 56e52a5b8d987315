"""`removed.jsonl`: the videos that `clipmill remove` took out of a dataset, one per line. No job adds them again.

It is text, so that deleting a line is all it takes to let a video back in.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.parts import NAME as PARTS
from curation.dataset.storage import Storage
from pipelines.job.errors import Refused

NAME = "removed.jsonl"
_MERGED = {"merged": "keep this line: a Clipmill that stops at it is too old to remove videos from the parts too"}
"""The first line in a merged dataset. Earlier releases take it for damaged, and refuse `remove`."""


class Removed(NamedTuple):
    """One name of a removed video. `clip_ids` are kept to find the video in exported folders later."""

    source_uri: str
    source_id: str | None = None
    clip_ids: tuple[str, ...] = ()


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
        except (ValueError, TypeError, KeyError):
            raise Refused(f"{storage.url(NAME)}: line {number} is damaged; correct or delete it") from None
    return found


def _entry(data: Any) -> Removed:
    entry = Removed(data["source_uri"], data.get("source_id"), tuple(data.get("clip_ids", ())))
    if not isinstance(entry.source_uri, str):
        raise TypeError
    return entry


def add_removed(storage: Storage, more: Iterable[Removed]) -> None:
    """Add entries that are not there yet. The caller holds the dataset's lock."""
    entries: dict[tuple[str, str | None], Removed] = {}
    for each in (*read_removed(storage), *more):
        if len(each.clip_ids) >= len(entries.get(each[:2], each).clip_ids):
            entries[each[:2]] = each
    lines = [_MERGED] if storage.exists(PARTS) else []
    lines += [each._asdict() for each in entries.values()]
    storage.write(NAME, "".join(json.dumps(each) + "\n" for each in lines).encode())


def is_removed(sources: pa.Table, videos: Sequence[Removed]) -> pa.ChunkedArray:
    """Which rows of another dataset's `sources/` are of these videos.

    The content decides where both sides know it, since two datasets can have different videos under one path.
    """

    def among(column: str, values: Iterable[str | None]) -> pa.ChunkedArray:
        return pc.is_in(sources[column], pa.array(set(values) - {None}, pa.string()))

    by_content = among("source_id", (each.source_id for each in videos))
    by_name = among("source_uri", (each.source_uri for each in videos if each.source_id is None))
    unread = pc.and_(pc.equal(sources["status"], "failed"), among("source_uri", (each.source_uri for each in videos)))
    return pc.or_(pc.or_(by_content, by_name), unread)


class Blocklist:
    """Recognizes a removed video that a job has found under another name."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._ids = {each.source_id for each in read_removed(storage)} - {None}

    def __contains__(self, source_id: str | None) -> bool:
        return source_id in self._ids

    def blocks(self, row: Mapping[str, Any]) -> bool:
        """Whether a row of `sources/` is of such a video. Its name is then listed too, so it is not read again."""
        if row.get("source_id") not in self:
            return False
        add_removed(self._storage, [Removed(row["source_uri"], row["source_id"])])
        return True
