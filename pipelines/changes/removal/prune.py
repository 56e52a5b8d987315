"""Delete the media of dropped clips, and keep their rows.

A pruned clip has `media_file` = "pruned". Its `media_size` stays, because `bits_per_pixel` is computed from it.
Each round is one compaction, which is all or nothing; the old tars go when no row points to them.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CLIPS
from curation.dataset.segment import PRUNED
from curation.dataset.storage import Storage
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.tables.change import media_of, new_values
from pipelines.catalog.tables.spill import enough_room
from pipelines.catalog.tables.unfinished import PRUNING, check_finished
from pipelines.changes.removal._pruned_clips import PrunedClips
from pipelines.changes.removal.media import Show, moved_out, moving_out, show_written
from pipelines.changes.removal.parts import follow_parts, uses_parts
from pipelines.changes.removal.plan import Deletion
from pipelines.changes.removal.remove import Confirm, opened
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
    for name in ("media_file", "media_offset", "thumbnail_offset", "thumbnail_size"):
        field = CLIPS.field(name)
        values = pc.if_else(gone, pa.scalar(PRUNED if name == "media_file" else None, field.type), clips[name])
        clips = clips.set_column(clips.schema.get_field_index(name), field, values)
    return moved_out(Storage(root), clips, touched)
