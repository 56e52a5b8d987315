"""Manual caption edits, tags and corrections: an append-only journal beside the clips.

    edits/00000001.parquet ...    clip_id, field, value, before, change; what each change was and when in the metadata

A file is named for its last change. Now and then it takes in the small files before it, so that they stay few.

A field is `caption`, `transcript`, `tag:NAME`, or `footage` and `crop` (`corrected_rows`); a null
value removes it. The last row of a clip and field counts. Writers take turns, and each works its change out from the
journal so far. Undo is a change too. A job writes here to give its new clips the choices about their frames, and to
apply recurring marks.
"""

import json
import re
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.column_reader import SchemaError
from curation.dataset.made_from import are_notes, digest
from curation.dataset.segment import parquet_bytes
from curation.scorers.captions.kinds import EDITED
from curation.scorers.transcript import writing
from curation.storage.arrow_memory import arrow_file
from curation.storage.store_cache import forget_listings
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
_NUMBERED = _ROWS.append(pa.field("change", pa.int64()))
_FILE = re.compile(r"\d{8}\.parquet")
_ABOUT, _EARLIER = b"clipmill_edit", b"clipmill_earlier_edits"
_SMALL_FILES = 32  # so many in a row are joined
_SMALL_ROWS = 20_000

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


class _File(NamedTuple):
    """Some changes: their rows, with the number of each row's `change`, and by number what each was."""

    rows: pa.Table
    about: dict[int, dict[str, Any]]

    @classmethod
    def of_bytes(cls, data: bytes, last: int) -> _File:
        """Raises ValueError, OSError or KeyError if it is damaged."""
        table = pq.ParquetFile(arrow_file(data)).read(use_threads=False)
        metadata = table.schema.metadata or {}
        if not table.select(_ROWS.names).schema.equals(_ROWS):
            raise ValueError("other columns")
        earlier = {int(number): about for number, about in json.loads(metadata.get(_EARLIER, "{}")).items()}
        numbers = table["change"] if earlier else pa.repeat(last, len(table))
        rows = table.select(_ROWS.names).append_column("change", numbers)
        return cls(rows.replace_schema_metadata(), earlier | {last: json.loads(metadata[_ABOUT])})

    @classmethod
    def joined(cls, files: Sequence[_File]) -> _File:
        """After a kill, a change can also be in a file that was to be deleted. Then the later file counts."""
        tables, about = list[pa.Table](), dict[int, dict[str, Any]]()
        for file in reversed(files):
            if about.keys().isdisjoint(file.about):
                tables.append(file.rows)
                about |= file.about
        return cls(pa.concat_tables([_NUMBERED.empty_table(), *reversed(tables)]), about)

    def write(self, dataset: Dataset) -> None:
        earlier = dict(sorted(self.about.items()))
        last = earlier.pop(number := max(earlier))
        rows = self.rows.replace_schema_metadata({_ABOUT: json.dumps(last), _EARLIER: json.dumps(earlier)})
        dataset.storage.write(f"edits/{number:08d}.parquet", parquet_bytes(rows))


class Edits:
    """A dataset's edits as of the last `refresh`. Safe to share between threads.

    Attributes:
        corrected: ids of the clips that a correction has ever touched.
        corrections_stamp: is different once the corrections or their scores are; empty without any.
    """

    def __init__(self, dataset: Dataset) -> None:
        self.dataset, self._lock = dataset, threading.RLock()
        self._stamps: dict[str, tuple[Any, ...]] = {}
        self._files: dict[str, _File] = {}
        self._journal = _File.joined([])
        self._start_over()
        self.corrections_stamp: tuple[Any, ...] = ()

    def _start_over(self) -> None:
        self._fields: dict[str, dict[str, str]] = {}
        self._changed_in: dict[tuple[str, str], int] = {}
        self._corrections_digest = ""
        self.changes: list[Change] = []
        self.corrected: frozenset[str] = frozenset()

    def refresh(self) -> Edits:
        """Read the changes that are new. Raises SchemaError for a damaged file."""
        with self._lock:
            while (listed := self._read_files()) is None:
                forget_listings()
            stamps = [self._corrections_digest] if self._corrections_digest else []
            stamps += [listed[corrected_columns.NAME]] if corrected_columns.NAME in listed else []
            self.corrections_stamp = (*stamps, listed.get(corrected_scores.NAME)) if stamps else ()
        return self

    def _read_files(self) -> dict[str, Any] | None:
        """Return the stamps of the folder, or None if a writer has joined files meanwhile."""
        storage = self.dataset.storage
        listed = storage.stamps("edits")
        stamps = {name: each for name, each in listed.items() if _FILE.fullmatch(name)}
        if storage.is_local:  # its stamps are taken one by one, so they can lack both a deleted file and its successor
            missed = set(filter(_FILE.fullmatch, storage.names("edits"))).difference(stamps)
            if any(storage.local(f"edits/{name}").is_file() for name in missed):
                return None
        if stamps != self._stamps:
            new = [name for name, stamp in stamps.items() if self._stamps.get(name) != stamp]
            try:
                files = self._files | dict(zip(new, storage.each(self._read, new), strict=True))
            except FileNotFoundError:
                return None
            self._take_in(_File.joined([files[name] for name in stamps]))
            self._files, self._stamps = {name: files[name] for name in stamps}, stamps
        return listed

    def _read(self, name: str) -> _File:
        data = self.dataset.storage.read(f"edits/{name}")
        try:
            return _File.of_bytes(data, int(name[:8]))
        except ValueError, OSError, KeyError:
            way_out = "restore it, or delete it to lose the changes since the file before it"
            raise SchemaError(f"{self.dataset}: edits/{name} is damaged; {way_out}") from None

    def _take_in(self, journal: _File) -> None:
        known = self._journal
        is_continued = known.about.items() <= journal.about.items() and known.rows == journal.rows[: len(known.rows)]
        if not is_continued:  # `forget` has rewritten some
            known = _File.joined([])
            self._start_over()
        clips, corrections, for_videos = defaultdict(set), defaultdict(list), set()
        columns = journal.rows[len(known.rows) :].select(["change", "clip_id", "field", "value"]).to_pydict()
        for number, clip_id, field, value in zip(*columns.values(), strict=True):
            self._changed_in[field, clip_id] = number
            values = self._fields.setdefault(field, {})
            if value is None:
                values.pop(clip_id, None)
            else:
                values[clip_id] = value
            clips[number].add(clip_id)
            if field.startswith(CORRECTING):
                corrections[number].append((clip_id, field, value))
            if field.startswith(VIDEO):
                for_videos.add(number)
        for number in sorted(journal.about.keys() - known.about.keys()):
            about, is_correction = journal.about[number], number in corrections
            said = about["action"], about["time"], len(clips[number]), about["undoes"]
            self.changes.append(Change(number, *said, is_correction, is_for_videos=number in for_videos))
            if is_correction:
                self._corrections_digest = digest(self._corrections_digest, corrections[number])
        self.corrected = self.corrected.union(clip_id for rows in corrections.values() for clip_id, *_ in rows)
        self._journal = journal

    def history(self, column: str, value: str | int) -> list[dict[str, Any]]:
        """Return the rows of one `change` or `field`, the oldest first."""
        return list(self._journal.rows.filter(pc.field(column) == value).to_pylist())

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
            table, number = pa.Table.from_pylist(rows, _ROWS), self.last_number + 1
            new = _File(table.append_column("change", pa.repeat(number, len(table))), {number: about})
            absorbed = self._absorbed_by(new)
            _File.joined([*map(self._files.__getitem__, absorbed), new]).write(self.dataset)
            self.dataset.storage.remove_all([f"edits/{name}" for name in absorbed])
            return self.refresh().changes[-1]

    def _absorbed_by(self, new: _File) -> list[str]:
        """Return the last small files, if they are many. Notes join only notes, since those outdate no result."""
        is_note, small = are_notes(new.rows), list[str]()
        for name, file in reversed(self._files.items()):
            if len(file.rows) > _SMALL_ROWS or (is_note and not are_notes(file.rows)):
                break
            small.append(name)
        return small[::-1] if len(small) >= _SMALL_FILES else []

    def inverse(self, number: int) -> Values:
        """What takes a change back. Values that were changed again since stay as they are."""
        rows = self.history("change", number)
        return {
            (row["field"], row["clip_id"]): row["before"]
            for row in rows
            if self.value(row["field"], row["clip_id"]) == row["value"]
        }

    def erase(self, clip_ids: pa.Array) -> None:
        """Take these clips out of every file. The caller is in a transaction."""
        for file in self.refresh()._files.values():
            rest = file.rows.filter(~pc.field("clip_id").isin(clip_ids))
            if len(rest) < len(file.rows):
                emptied = file.about.keys() - rest["change"].unique().to_pylist()
                _File(rest, file.about | {each: _without_words(file.about[each]) for each in emptied}).write(
                    self.dataset
                )


def forget(dataset: Dataset, clip_ids: Sequence[str] | pa.Array) -> None:
    """Erase these clips from every change. Emptied changes stay, so that no number is used twice."""
    gone = pa.array(clip_ids, pa.string())
    with transaction(dataset):
        Edits(dataset).erase(gone)
        corrected_scores.forget_scores(dataset, gone.to_pylist())
        corrected_columns.forget_column_values(dataset, gone.to_pylist())
        dataset.storage.remove_leftovers("edits")


def _without_words(about: dict[str, Any]) -> dict[str, Any]:
    """Return what an emptied change was, without its description, which can quote a caption."""
    return about if about["action"] == FOLLOWED else about | {"action": "edit of a removed video"}
