"""`removed.jsonl`: the videos that `clipmill remove` took out of a dataset, one per line. No job adds them again.

It is text, so that deleting a line is all it takes to let a video back in.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from curation.dataset.storage import Storage
from pipelines.job.errors import Refused

NAME = "removed.jsonl"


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
            found += [_entry(json.loads(line))] if line.strip() else []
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
    storage.write(NAME, "".join(json.dumps(each._asdict()) + "\n" for each in entries.values()).encode())


class Blocklist:
    """Recognizes a removed video that a job has found under another name."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._ids = {each.source_id for each in read_removed(storage)} - {None}

    def blocks(self, row: Mapping[str, Any]) -> bool:
        """Whether a row of `sources/` is of such a video. Its name is then listed too, so it is not read again."""
        if row.get("source_id") not in self._ids:
            return False
        add_removed(self._storage, [Removed(row["source_uri"], row["source_id"])])
        return True
