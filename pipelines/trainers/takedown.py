"""Take the clips of removed videos out of an export's folder, without planning or encoding anything."""

import csv
import io
import posixpath
import re
import time
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from curation.storage.attempts import SPARES
from curation.storage.storage import DESKTOP_FILES, Storage
from curation.stored_records import NewerFormat, parse_record
from pipelines.catalog.dataset import Busy, Dataset
from pipelines.catalog.tables.identity import ID_FILE
from pipelines.trainers import _input_columns
from pipelines.trainers._caches import packed_indexes, unnamed_caches, written_files
from pipelines.trainers._destination import Destination
from pipelines.trainers._folder_edits import mark
from pipelines.trainers._owners import Owner, clip_id_of, written_clip
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.write import RECORD, Record, _save

_TABLES = (_input_columns.NAME, "left-out.csv")
_LISTS = (".csv", ".json", ".jsonl", ".txt", ".before")
_WORD = re.compile(r"[0-9A-Za-z]+")
_ID = re.compile(rb"[0-9a-f]{32}(?=[-.])")
_WAIT_S = 120.0  # a running export stops after the clips that it is encoding
_POLL_S = 0.2


class Files(NamedTuple):
    """The files of a folder that have something of some clips.

    Attributes:
        own: what a trainer has cached of them, and then their videos, captions and masks.
        lists: the export's record and lists that name them.
        edited: lists that name them, and that a person has written or changed.
        foreign: other files that are named after them, such as a person's copies.
    """

    own: list[str]
    lists: list[str]
    edited: list[str]
    foreign: list[str]

    @property
    def clips(self) -> int:
        """How many of the clips have files of their own."""
        return len(set(map(written_clip, self.own)) - {""})


def files_of(folder: Storage, clip_ids: Collection[str]) -> Files:
    """Find the files of these clips. Raises OSError."""
    record, found, wanted = _read_record(folder), Files([], [], [], []), set(clip_ids)
    written = written_files(folder)
    for path in sorted({*folder.files_below(""), *written}):
        leaf = posixpath.basename(path)
        if path.startswith(SPARES) or leaf.startswith(DESKTOP_FILES):  # a spare is deleted with its file
            continue
        if written_clip(path) in wanted:
            found.own.append(path)
        elif not wanted.isdisjoint(_WORD.findall(leaf)):
            found.foreign.append(path)
    for name in folder.list(""):
        with suppress(FileNotFoundError):  # a running export has replaced it
            text = folder.read(name).decode(errors="replace").replace("\r\n", "\n") if name.endswith(_LISTS) else ""
            if not wanted.isdisjoint(_WORD.findall(text)):
                is_ours = name in _TABLES or (name == RECORD and record.trainer) or mark(text) == record.own.get(name)
                (found.lists if is_ours else found.edited).append(name)
    leaving = {posixpath.splitext(path)[0] for path in found.own if path.count("/") == 1}
    leaving |= {name for name in record.files if clip_id_of(name) in wanted}
    for index in packed_indexes(written):  # a clip stays in these after its video has left the folder
        if not wanted.isdisjoint(map(bytes.decode, _ID.findall(folder.read(index)))):
            leaving.add(index)
    found.own[:0] = unnamed_caches(record.trainer, written, leaving)
    return found


def is_of_another_copy(folder: Storage, dataset: Dataset, clip_ids: Collection[str]) -> bool:
    """Return whether these clips were exported by the original of this dataset, whose notes a copy has too."""
    if folder.url().startswith(dataset.storage.url() + "/") or not dataset.storage.exists(ID_FILE):
        return False
    files = {name: file for name, file in _read_record(folder).files.items() if clip_id_of(name) in clip_ids}
    return bool(files) and Owner(dataset).is_of_another_copy(files)


def delete_clips(folder: Storage, clip_ids: Collection[str]) -> None:
    """Delete the files of these clips, and their lines in the export's lists. Wait for a running export to stop.

    Raises:
        DatasetError: it has not stopped.
        OSError: the folder cannot be changed.
    """
    out, deadline = Destination(folder.uri), time.monotonic() + _WAIT_S
    if not out.is_locked():
        found = files_of(folder, clip_ids)
        if not (found.own or found.lists):
            return
    while True:
        try:
            with out.locked():
                _delete(out, clip_ids)
            return
        except Busy:
            if time.monotonic() > deadline:
                raise
            time.sleep(_POLL_S)


def _delete(out: Destination, clip_ids: Collection[str]) -> None:
    found, record = files_of(out.storage, clip_ids), _read_record(out.storage)
    for name in found.own:
        out.remove(name)
    for name in set(found.lists).intersection(_TABLES):
        out.put(name, _without_rows(out.text(name) or "", clip_ids))
    if record.trainer and (found.own or found.lists):
        _update_record(out, record, clip_ids, found.lists)


def _update_record(out: Destination, record: Record, clip_ids: Collection[str], lists: Collection[str]) -> None:
    """Write those of the trainer's files again that name a removed clip or an emptied bucket, or count the clips."""
    trainer, before = TRAINERS[record.trainer], record.buckets
    if record.batch_size:
        trainer = trainer.at_batch_size(record.batch_size)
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
        elif there is None or name in lists or buckets != before or record.batch_size:
            out.put(name, files[name])
            record.own[name] = mark(files[name])
    _save(out, record)


def _read_record(folder: Storage) -> Record:
    """Return an empty one if it is missing or damaged. The clips are then still known by their names."""
    try:
        return parse_record(Record, folder.read(RECORD), RECORD, key="version")
    except FileNotFoundError, ValueError, NewerFormat:
        return Record("", None)


def _without_rows(table: str, clip_ids: Collection[str]) -> str:
    """Return a table without the rows whose first cell is one of these clips, or a file of one."""
    written = io.StringIO()
    writer = csv.writer(written, lineterminator="\n")
    for row in csv.reader(io.StringIO(table)):
        if row and row[0] not in clip_ids and clip_id_of(row[0]) not in clip_ids:
            writer.writerow(row)
    return written.getvalue()
