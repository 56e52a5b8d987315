"""Delete the media of dropped clips, and keep their rows.

A pruned clip has `media_file` = "pruned". Its `media_size` stays, because `bits_per_pixel` is computed from it.
Each round is one compaction, which is all or nothing; the old tars go when no row points to them.
"""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CLIPS, POINTERS, SIZES
from curation.dataset.segment import PRUNED
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import decision_parts
from pipelines.catalog.rows.corrected_rows import CorrectedRows
from pipelines.catalog.rows.parts import stored_clips
from pipelines.catalog.tables.change import media_of, new_values
from pipelines.catalog.tables.spill import enough_room, insert, number, query_batches, spilling
from pipelines.catalog.tables.unfinished import PRUNING, check_finished
from pipelines.catalog.transaction import open_for_reading
from pipelines.changes.removal.decisions import readable
from pipelines.changes.removal.media import Show, moved_out, moving_out, show_written
from pipelines.changes.removal.parts import follow_parts, uses_parts
from pipelines.changes.removal.plan import Deletion
from pipelines.changes.removal.remove import Confirm, opened
from pipelines.choices.by_clip import manual_choices
from pipelines.choices.clip_changes import changing
from pipelines.store.commit import compact
from pipelines.store.dependents import dependents, register

_IN_TARS = """
    CREATE OR REPLACE TABLE new_values AS
    SELECT source_id, clip_id FROM doomed SEMI JOIN tars USING (media_file) ORDER BY source_id
"""


def prune_clips(path: str | Path, names: Sequence[str], dry_run: bool, confirm: Confirm, show: Show) -> Deletion:
    """Delete the media of the clips that all of these decisions drop, if `confirm` agrees. Raises DatasetError.

    A clip that is kept while `confirm` waits is spared, and so is one that is dropped only then.
    """
    if not names:
        raise DatasetError("name at least one decision whose clips stay")
    with opened(path, dry_run, show) as dataset, enough_room(DatasetError):
        storage = dataset.storage
        if uses_parts(dataset):
            register(dataset)  # the parts of an earlier release's merge do not know yet what they have to spare
            raise DatasetError(
                f"the media of {dataset} belong to its parts; prune those, which spares the clips that it keeps, or "
                "merge with --copy first"
            )
        check_finished(dataset)
        pruned = PrunedClips(dataset, names)
        agreed = pruned.narrow()
        if not confirm(agreed) or not agreed.clips or dry_run:
            return agreed
        with _without_edits(dataset):
            deletion = pruned.narrow()
            for name, kept in deletion.decisions.items():
                if kept > agreed.decisions.get(name, 0):
                    raise DatasetError(f"nothing was deleted: {name} now keeps more of these clips; run this again")
            storage.write(PRUNING, b"")
            for files in _rounds(dataset, pruned.staying_bytes()):
                _prune(dataset, pruned.con, files, show)
                if dependents(storage):
                    _free_tars(dataset, show)
            storage.remove(PRUNING)
    return deletion


@contextmanager
def _without_edits(part: Dataset) -> Iterator[None]:
    """Let edits wait, also those of the datasets that read its media."""
    with changing(part), ExitStack() as locks:
        for each in dependents(part.storage):
            if each.is_found and each.media:
                locks.enter_context(_without_edits(Dataset(each.place)))
        yield


def finish_pruning(dataset: Dataset, show: Show) -> None:
    """Delete the tars that an interrupted prune has left. The caller has locked the tables."""
    _free_tars(dataset, show)
    dataset.storage.remove(PRUNING)


def _free_tars(dataset: Dataset, show: Show) -> None:
    """Delete the old tars. One stays while a merged dataset reads it, so those are pointed to the new ones first."""
    _update_merged(dataset, show)
    compact(dataset)


def _update_merged(part: Dataset, show: Show) -> None:
    for each in (each for each in dependents(part.storage) if each.is_found and each.media):
        show(f"updating {each.place}")
        with opened(each.place, False, show) as merged:
            follow_parts(merged)
            _update_merged(merged, show)


def _rounds(dataset: Dataset, copied: dict[str, int]) -> Iterator[list[str]]:
    """The media files to rewrite, as many at a time as the disk has room for: it is often nearly full by now."""
    files = list(reversed(copied))
    while files:
        storage = dataset.storage
        room = shutil.disk_usage(storage.path()).free / 2 if storage.is_local else float("inf")
        some: list[str] = []
        while files and (not some or room >= copied.get(files[-1], 0)):
            some.append(files.pop())
            room -= copied.get(some[-1], 0)
        yield some


def _prune(dataset: Dataset, con: duckdb.DuckDBPyConnection, files: list[str], show: Show) -> None:
    """Prune the doomed clips of these tars, and move their other clips."""
    con.register("tars", pa.table({"media_file": files}))
    con.execute(_IN_TARS)
    change = new_values(con, partial(_without_media, dataset.storage.uri)).then(moving_out(dataset.storage, files))
    show("updating tables")
    compact(dataset, change, show=partial(show_written, show))


def _without_media(root: str, doomed: pa.Table, clips: pa.Table) -> pa.Table:
    gone = pc.is_in(clips["clip_id"], doomed["clip_id"])
    touched = media_of(clips.select(["media_file"]).filter(gone))  # the compaction may have packed them just now
    for name in (name for name in POINTERS if name != "media_size"):
        field = CLIPS.field(name)
        values = pc.if_else(gone, pa.scalar(PRUNED if name == "media_file" else None, field.type), clips[name])
        clips = clips.set_column(clips.schema.get_field_index(name), field, values)
    return moved_out(Storage(root), clips, touched)


# ----------------------------------------------------------------------------------------------------------------------
# Which clips a prune may delete. DuckDB holds their ids, and spills to disk.

_COLUMNS = ["clip_id", "source_id", "duration_s", "media_file", *SIZES]
_IDS_AT_ONCE = 1 << 18
_TOTALS = """
    SELECT count(*), round(coalesce(sum(duration_s), 0), 6),
        coalesce(sum(media_size), 0) + coalesce(sum(thumbnail_size), 0) + coalesce(sum(evidence_size), 0)
    FROM doomed
"""
_STAYING_BYTES = """
    SELECT media_file, coalesce(sum(media_size), 0) AS bytes
    FROM (SELECT DISTINCT media_file FROM doomed)
    LEFT JOIN (FROM clips ANTI JOIN doomed USING (clip_id)) USING (media_file)
    GROUP BY media_file ORDER BY bytes, media_file
"""


class PrunedClips:
    """The clips that all of some decisions drop. The caller has locked the tables, or changes nothing.

    Attributes:
        con: has the table `doomed`, with these clips.
    """

    def __init__(self, dataset: Dataset, names: Sequence[str]) -> None:
        self._dataset, self._names, self.con = dataset, names, spilling()
        self._spared = Counter[str]()
        insert(self.con, "clips", CLIPS.empty_table().select(_COLUMNS))
        for clips in stored_clips(dataset, _COLUMNS):
            insert(self.con, "clips", clips.filter(pc.field("media_file") != PRUNED))
        self.con.execute("CREATE TABLE doomed AS FROM clips")

    def narrow(self) -> Deletion:
        """Spare the clips that are needed now, and describe the rest. No call adds a clip. Raises DatasetError."""
        dataset, con, corrections = self._dataset, self.con, CorrectedRows(self._dataset)
        self._store("present", (corrections.applied(ids)["clip_id"] for ids in self._ids("clips")))
        for name in self._names:  # a clip that came after a decision has no row in it, and stays
            self._store("dropped", _decided(dataset, name, keep=False))
            self._spare(corrections, "present ANTI JOIN dropped USING (clip_id)")
        if 0 < number(con, "SELECT count(*) FROM doomed") == number(con, "SELECT count(*) FROM clips"):
            names = ", ".join(self._names)
            raise DatasetError(f"{names} keeps no clip, so all media would be deleted; name another decision")
        unnamed = [record["name"] for record in readable(dataset) if record["name"] not in self._names]
        for place, merged in _readers_of(dataset):
            self._spared[place] += self._spare_for(merged, unnamed)
        kept = Counter[str]()
        for name in unnamed:
            self._store("needed", map(corrections.made_of, _decided(dataset, name, keep=True)))
            kept[name] = number(con, "SELECT count(*) FROM doomed SEMI JOIN needed USING (clip_id)")
        ((clips, seconds, size),) = con.execute(_TOTALS).fetchall()
        return Deletion((), clips, seconds, size, decisions=dict(+kept), merged=dict(+self._spared))

    def staying_bytes(self) -> dict[str, int]:
        """Return the tars that lose a clip, each with the bytes of its other clips, the least first."""
        return dict(self.con.execute(_STAYING_BYTES).fetchall())

    def _spare_for(self, merged: Dataset, unnamed: Sequence[str]) -> int:
        """Spare the clips that a merged dataset still needs, and return their number.

        A clip that an `unnamed` decision of this dataset keeps too is not among them, unless it is kept manually: the
        user is told of that decision, and has left it out.
        """
        corrections, spared = CorrectedRows(merged), 0
        for name, choices in manual_choices(merged):
            manual = [clip_id for clip_id in choices if choices[clip_id] == "keep"]
            self._store("manual", [pa.chunked_array([manual], pa.string())])
            self._store("kept_there", _decided(merged, name, keep=True))
            self._store("kept_here", _decided(self._dataset, name, keep=True) if name in unnamed else ())
            spared += self._spare(corrections, "manual")
            spared += self._spare(corrections, "kept_there ANTI JOIN kept_here USING (clip_id)")
        return spared

    def _spare(self, corrections: CorrectedRows, relation: str) -> int:
        """Spare the stored clips that those of a relation are made of, and return how many were doomed."""
        self._store("needed", (corrections.made_of(ids["clip_id"]) for ids in self._ids(relation)))
        return number(self.con, "DELETE FROM doomed WHERE clip_id IN (FROM needed)")

    def _store(self, table: str, batches: Iterable[pa.ChunkedArray]) -> None:
        self.con.execute(f"CREATE OR REPLACE TABLE {table} (clip_id VARCHAR)")
        for clip_ids in batches:
            insert(self.con, table, pa.table({"clip_id": clip_ids}))

    def _ids(self, relation: str) -> Iterator[pa.Table]:
        return query_batches(self.con, f"SELECT clip_id FROM {relation}", _IDS_AT_ONCE)


def _readers_of(part: Dataset) -> Iterator[tuple[str, Dataset]]:
    """Yield each dataset that reads the media of this one, after its place. Raises DatasetError if one is missing."""
    for each in dependents(part.storage):
        if not each.media:
            continue
        if not each.is_found:
            raise DatasetError(
                f"{each.place} was merged from {part} and may keep these clips, but is not found. If it has moved, run "
                f"`clipmill merge` into its new place; if it is gone, delete {part.storage.url(each.file)}"
            )
        merged = Dataset(each.place)
        open_for_reading(merged, settled=True)
        yield each.place, merged
        yield from _readers_of(merged)


def _decided(dataset: Dataset, name: str, keep: bool) -> Iterator[pa.ChunkedArray]:
    for part in decision_parts(dataset, name):
        rows = part.read(["clip_id", "keep"])
        yield rows["clip_id"].filter(pc.equal(rows["keep"], keep))
