"""Manual caption edits, tags and corrections: an append-only journal beside the clips.

    edits/00000001.parquet ...    one change each: clip_id, field, value, before; what it was and when in the metadata

A field is `caption`, `transcript`, `tag:NAME`, or `footage` and `crop` (`corrected_rows`); a null
value removes it. The last row of a clip and field counts. Writers take turns, and each works its change out from the
journal so far. Undo is a change too. A job writes here to give its new clips the choices about their frames, and to
apply recurring marks.
"""

import json
import re
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.column_reader import SchemaError
from curation.dataset.segment import parquet_bytes
from curation.scorers.captions.kinds import EDITED
from curation.scorers.transcript import writing
from curation.storage.arrow_memory import arrow_file
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows import corrected_columns, corrected_scores
from pipelines.catalog.transaction import transaction
from pipelines.catalog.words.formatting import clip_count, some_of

CAPTION, TRANSCRIPT, TAG = "caption", "transcript", "tag:"
CONCEPT, YES = "concept:", "yes"
FOOTAGE, CROP = "footage", "crop"
OVERLAY = "overlay:"  # see corrected_values.py
JUDGED_CROP = "judged_crop"  # rules judge the overlays in this clip's crop; an earlier release's crops lack it
REVIEWED = "reviewed:"  # before the verdict that a person has confirmed
SUBJECT, VIDEO, AUDIT = NOTES = "subject", "video:", "audit:"
"""Fields, or their prefixes, that are no choices and so do not follow the footage."""
FOLLOWED = "follow the footage"  # the action of a change that a job has made, and that cannot be undone
CORRECTING = (FOOTAGE, CROP, JUDGED_CROP, OVERLAY)  # the fields that change a clip's row
TAGS = "manual_tags"  # in a clip's row; `tags` is a common column of the lists that videos come with
_ROWS = pa.schema([(name, pa.string()) for name in ("clip_id", "field", "value", "before")])
_FILE = re.compile(r"\d{8}\.parquet")
_ABOUT = b"clipmill_edit"

Values = Mapping[tuple[str, str], str | None]
"""New values by field and clip id."""


@dataclass(frozen=True)
class Change:
    """One entry of the journal.

    Attributes:
        undoes: the number of the change that it takes back.
        conflicts: of a correction that was just made, the choices that differed between the clips that it united.
    """

    number: int
    action: str
    time: str
    clips: int
    undoes: int | None = None
    is_correction: bool = False
    conflicts: tuple[str, ...] = ()
    is_for_videos: bool = False

    @property
    def words(self) -> str:
        return "; ".join([f"{self.action} ({clip_count(self.clips)})", *conflict_warnings(self.conflicts)])


def conflict_warnings(conflicts: Sequence[object]) -> list[str]:
    """Return a line that names the choices which have met in one clip, or none if there are none."""
    said = (
        f"a clip now has conflicting choices. A drop or a yes wins, otherwise the earlier choice: {some_of(conflicts)}"
    )
    return [said] if conflicts else []


class Edits:
    """A dataset's edits as of the last `refresh`. Safe to share between threads.

    Attributes:
        corrected: ids of the clips that a correction has ever touched.
        corrections_stamp: is different once the corrections or their scores are; empty without any.
    """

    def __init__(self, dataset: Dataset) -> None:
        self.dataset, self._lock = dataset, threading.RLock()
        self._stamps: dict[str, tuple[Any, ...]] = {}
        self._fields: dict[str, dict[str, str]] = {}
        self._changed_in: dict[tuple[str, str], int] = {}
        self.changes: list[Change] = []
        self.corrected: frozenset[str] = frozenset()
        self.corrections_stamp: tuple[Any, ...] = ()

    def refresh(self) -> Edits:
        """Read the changes that are new. Raises SchemaError for a damaged file."""
        with self._lock:
            listed = self.dataset.storage.stamps("edits")
            stamps = {name: each for name, each in listed.items() if _FILE.match(name)}
            if not self._stamps.items() <= stamps.items():  # `forget` has rewritten some
                self._stamps, self._fields, self.changes, self.corrected = {}, {}, [], frozenset()
                self._changed_in = {}
            new = [name for name in stamps if name not in self._stamps]
            for name, table in zip(new, self.dataset.storage.each(self.read_change, new), strict=True):
                columns = (table[key].to_pylist() for key in ("clip_id", "field", "value"))
                for clip_id, field, value in zip(*columns, strict=True):
                    self._changed_in[field, clip_id] = int(name[:8])
                    values = self._fields.setdefault(field, {})
                    if value is None:
                        values.pop(clip_id, None)
                    else:
                        values[clip_id] = value
                about = json.loads(table.schema.metadata[_ABOUT])
                corrects = pc.match_substring_regex(table["field"], f"^({'|'.join(CORRECTING)})")
                corrected = table.filter(corrects)["clip_id"].to_pylist()
                self.corrected = self.corrected.union(corrected)
                said = about["action"], about["time"], len(table["clip_id"].unique()), about["undoes"]
                is_for_videos = bool(pc.any(pc.starts_with(table["field"], VIDEO)).as_py())
                self.changes.append(Change(int(name[:8]), *said, bool(corrected), is_for_videos=is_for_videos))
                self._stamps[name] = stamps[name]
            files = [stamps[f"{each.number:08d}.parquet"] for each in self.changes if each.is_correction]
            files += [listed[corrected_columns.NAME]] if corrected_columns.NAME in listed else []
            self.corrections_stamp = (*files, listed.get(corrected_scores.NAME)) if files else ()
        return self

    def read_change(self, name: str) -> pa.Table:
        """The rows of one file of the journal. Raises SchemaError if it is damaged."""
        data = self.dataset.storage.read(f"edits/{name}")
        try:
            table = pq.ParquetFile(arrow_file(data)).read(_ROWS.names, use_threads=False)
            if table.schema.equals(_ROWS) and _ABOUT in (table.schema.metadata or {}):
                return table
        except ValueError, OSError:
            pass
        raise SchemaError(f"{self.dataset}: edits/{name} is damaged; restore it, or delete it to lose that one change")

    def value(self, field: str, clip_id: str) -> str | None:
        return self._fields.get(field, {}).get(clip_id)

    @property
    def last_number(self) -> int:
        return self.changes[-1].number if self.changes else 0

    def changed_in(self, field: str, clip_id: str) -> int:
        """Return the number of the last change of this value, or 0."""
        return self._changed_in.get((field, clip_id), 0)

    def values(self, *fields: str) -> list[dict[str, str]]:
        """For each of these fields, its values by clip id."""
        with self._lock:
            return [dict(self._fields.get(field, {})) for field in fields]

    def with_prefix(self, prefix: str) -> dict[str, dict[str, str]]:
        """Return the values of the fields that start with this, by clip id and field."""
        found: dict[str, dict[str, str]] = {}
        with self._lock:
            for field in sorted(name for name in self._fields if name.startswith(prefix)):
                for clip_id, value in self._fields[field].items():
                    found.setdefault(clip_id, {})[field] = value
        return found

    def captions(self) -> pa.Table:
        """`clip_id` and `caption_edited` of the edited clips."""
        return self._table(CAPTION, EDITED)

    def transcripts(self) -> pa.Table:
        """`clip_id` and `transcript_edited` of the edited clips."""
        return self._table(TRANSCRIPT, writing.EDITED)

    def _table(self, field: str, column: str) -> pa.Table:
        (edited,) = self.values(field)
        schema = pa.schema([("clip_id", pa.string()), (column, pa.string())])
        return pa.table([list(edited), list(edited.values())], schema)

    def tags(self) -> dict[str, int]:
        """The number of clips by tag; 0 for a tag that was used once and is on no clip now."""
        with self._lock:
            return {key[len(TAG) :]: len(ids) for key, ids in sorted(self._fields.items()) if key.startswith(TAG)}

    def current(self) -> dict[tuple[str, str], str]:
        """Every value, by field and clip id."""
        with self._lock:
            return {(field, key): value for field, values in self._fields.items() for key, value in values.items()}

    def tagged(self, tag: str) -> pa.Array:
        """Ids of the clips with this tag."""
        with self._lock:
            return pa.array(list(self._fields.get(TAG + tag, ())), pa.string())

    def overlay(self, rows: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
        """The rows, each with `caption_edited`, `transcript_edited` and `manual_tags`."""
        tags = self.tags()
        return [
            row
            | {EDITED: self.value(CAPTION, row["clip_id"]), writing.EDITED: self.value(TRANSCRIPT, row["clip_id"])}
            | {TAGS: [tag for tag in tags if self.value(TAG + tag, row["clip_id"]) is not None]}
            for row in rows
        ]

    def commit(self, action: str, values: Callable[[], Values], undoes: int | None = None) -> Change | None:
        """Append a change; None if it would change nothing. `values` is called once the journal is locked and read."""
        with transaction(self.dataset), self._lock:
            self.refresh()
            rows = [
                {"clip_id": clip_id, "field": field, "value": value, "before": before}
                for (field, clip_id), value in values().items()
                if value != (before := self.value(field, clip_id))
            ]
            if not rows:
                return None
            about = {"action": action, "time": datetime.now(UTC).isoformat(timespec="seconds"), "undoes": undoes}
            table = pa.Table.from_pylist(rows, _ROWS.with_metadata({_ABOUT: json.dumps(about)}))
            self.dataset.storage.write(f"edits/{self.last_number + 1:08d}.parquet", parquet_bytes(table))
            return self.refresh().changes[-1]

    def inverse(self, number: int) -> Values:
        """What takes a change back. Values that were changed again since stay as they are."""
        rows = self.read_change(f"{number:08d}.parquet").to_pylist()
        return {
            (row["field"], row["clip_id"]): row["before"]
            for row in rows
            if self.value(row["field"], row["clip_id"]) == row["value"]
        }


def forget(dataset: Dataset, clip_ids: Sequence[str] | pa.Array) -> None:
    """Erase these clips from every change. Emptied files stay, so that no number is used twice."""
    edits, gone = Edits(dataset), pa.array(clip_ids, pa.string())
    with transaction(dataset):
        for name in filter(_FILE.match, dataset.storage.list("edits")):
            table = edits.read_change(name)
            rest = table.filter(pc.invert(pc.is_in(table["clip_id"], gone)))
            if len(rest) < len(table):
                rest = rest if len(rest) else _without_words(rest)
                dataset.storage.write(f"edits/{name}", parquet_bytes(rest))
        corrected_scores.forget_scores(dataset, gone.to_pylist())
        corrected_columns.forget_column_values(dataset, gone.to_pylist())
        dataset.storage.remove_leftovers("edits")


def _without_words(change: pa.Table) -> pa.Table:
    """Return an emptied change without its description, which can quote a caption."""
    about = json.loads(change.schema.metadata[_ABOUT])
    if about["action"] != FOLLOWED:
        about["action"] = "edit of a removed video"
    return change.replace_schema_metadata(change.schema.metadata | {_ABOUT: json.dumps(about)})
