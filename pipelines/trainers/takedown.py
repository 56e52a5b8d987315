"""Take the clips of removed videos out of an export's folder, without planning or encoding anything."""

import csv
import io
import posixpath
from collections.abc import Collection
from typing import NamedTuple

from curation.storage.storage import Storage
from curation.stored_records import NewerFormat, parse_record
from pipelines.catalog.dataset import DatasetError
from pipelines.trainers import _input_columns
from pipelines.trainers._destination import Destination
from pipelines.trainers._folder_edits import mark
from pipelines.trainers._owners import clip_id_of
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.write import _RECORD, Record, _save

_TABLES = (_input_columns.NAME, "left-out.csv")
_LISTS = (".csv", ".json", ".jsonl", ".txt", ".before")


class Files(NamedTuple):
    """The files of a folder that have something of some clips.

    Attributes:
        own: their videos, captions and masks, and what a trainer has cached under their names.
        lists: the export's record and lists that name them.
        edited: lists that name them, and that a person has written or changed.
    """

    own: list[str]
    lists: list[str]
    edited: list[str]


def files_of(folder: Storage, clip_ids: Collection[str]) -> Files:
    """Find the files of these clips. Raises DatasetError or OSError."""
    record, found = _read_record(folder), Files([], [], [])
    folder.fs.invalidate_cache()
    for name in sorted(path.removeprefix(f"{folder.path()}/") for path in folder.fs.find(folder.path())):
        leaf = posixpath.basename(name).removeprefix(".partial-")
        if leaf.partition(".")[0].partition("-")[0].partition("_")[0] in clip_ids:
            found.own.append(name)
        elif "/" not in name and name.endswith(_LISTS):
            text = folder.read(name).decode(errors="replace").replace("\r\n", "\n")
            if any(clip_id in text for clip_id in clip_ids):
                is_ours = name in (_RECORD, *_TABLES) or mark(text) == record.own.get(name)
                (found.lists if is_ours else found.edited).append(name)
    return found


def delete_clips(folder: Storage, clip_ids: Collection[str]) -> None:
    """Delete the files of these clips, and their lines in the export's lists. Raises DatasetError or OSError."""
    found = files_of(folder, clip_ids)
    if not (found.own or found.lists):
        return
    out = Destination(folder.url())
    with out.locked():
        found, record = files_of(folder, clip_ids), _read_record(folder)
        for name in found.own:
            out.remove(name)
        for name in set(found.lists).intersection(_TABLES):
            out.put(name, _without_rows(out.text(name) or "", clip_ids))
        if record.trainer:
            _update_record(out, record, clip_ids, found.lists)


def _update_record(out: Destination, record: Record, clip_ids: Collection[str], lists: Collection[str]) -> None:
    """Write those of the trainer's files again that name a removed clip or an emptied bucket."""
    trainer, before = TRAINERS[record.trainer], record.buckets
    record.files = {name: file for name, file in record.files.items() if clip_id_of(name) not in clip_ids}
    buckets = [bucket for bucket in record.buckets if out.clips([bucket.name])]
    place = out.path if out.storage.is_local else out
    files = trainer.configure(place, buckets, trainer.model(record.model)) if buckets else {}
    for name in sorted({*record.own, *files}):
        there = out.text(name)
        if there is not None and mark(there) != record.own.get(name):
            if there == files.get(name):  # a killed takedown has written it
                record.own[name] = mark(there)
        elif name not in files:
            out.remove(name)
            del record.own[name]
        elif there is None or name in lists or buckets != before:
            out.put(name, files[name])
            record.own[name] = mark(files[name])
    _save(out, record)


def _read_record(folder: Storage) -> Record:
    try:
        return parse_record(Record, folder.read(_RECORD), _RECORD, key="version")
    except FileNotFoundError:
        return Record("", None)
    except (ValueError, NewerFormat):
        raise DatasetError(f"its {_RECORD} is damaged, or of a later version; delete the folder") from None


def _without_rows(table: str, clip_ids: Collection[str]) -> str:
    """Return a table without the rows whose first cell is one of these clips, or a file of one."""
    written = io.StringIO()
    writer = csv.writer(written, lineterminator="\n")
    for row in csv.reader(io.StringIO(table)):
        if row and row[0] not in clip_ids and clip_id_of(row[0]) not in clip_ids:
            writer.writerow(row)
    return written.getvalue()
