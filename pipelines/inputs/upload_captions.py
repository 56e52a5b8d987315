"""The captions among a job's uploads: how new ones join those that are there, and how a video's own are taken out.

An upload lasts until the job is queued, and its files arrive in any order. So the job's folder keeps its state:

    .upload/refused.json    videos that were refused as namesakes; their captions are held back
    .upload/arrived/NAME    an empty file for each video that is new
    .upload/before/NAME     the sidecar or table that a new one has replaced, or an empty file if there was none
"""

import json
import posixpath
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import cached_property
from typing import NamedTuple

from curation.data_files import read_yaml
from curation.storage.storage import TEMPORARY_PREFIX, Storage
from pipelines.inputs._caption_tables import CAPTION_LINES, VIDEO_LINES
from pipelines.inputs._metadata import possible_sidecars
from pipelines.inputs._sidecars import names_beside
from pipelines.inputs._tree import FILE_BYTES
from pipelines.inputs._upload_tables import STEM_OF_LINES, RowsByKey, Table, TableEditor, as_lines, table_stem
from pipelines.inputs.folder import has_films_name
from pipelines.spec.sections import Input

FOLDER = "uploads"
MOST_BYTES = FILE_BYTES
"""Of a file of captions. A job reads no larger one."""
_STATE = ".upload"
_REFUSED, _ARRIVED, _BEFORE = f"{_STATE}/refused.json", f"{_STATE}/arrived", f"{_STATE}/before"


class OwnCaptions(NamedTuple):
    """The files with the captions of some videos, by their names in `uploads/`.

    Attributes:
        sidecars: those that only these videos read.
        tables: those with rows that only these videos read.
        shared: sidecars, and tables with rows, that other videos read too.
        unreadable: tables that may have rows of these videos.
    """

    sidecars: list[str]
    tables: list[str]
    shared: list[str]
    unreadable: list[str]


class _Stored(NamedTuple):
    """A table, and the files that it was read from."""

    table: Table
    files: list[str]


def end_upload(storage: Storage) -> None:
    """Make what was uploaded to a job final."""
    storage.remove_tree(_STATE)


class UploadedCaptions:
    """One look at a job's uploads. Its methods raise OSError, and only one caller may change them at a time."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    def refused(self) -> set[str]:
        """Return the videos whose captions are held back."""
        try:
            return set(json.loads(self._storage.read(_REFUSED)))
        except FileNotFoundError:
            return set()

    def hold_back(self, videos: Collection[str]) -> None:
        """Take no more captions for these videos."""
        if not (refused := self.refused()).issuperset(videos):
            self._storage.write(_REFUSED, json.dumps(sorted(refused.union(videos))).encode())

    def release(self, videos: Collection[str]) -> None:
        """Take captions for these videos again."""
        if not (refused := self.refused()).isdisjoint(videos):
            self._storage.write(_REFUSED, json.dumps(sorted(refused.difference(videos))).encode())

    def refuse(self, videos: Collection[str]) -> None:
        """Hold back the captions of these namesakes, and undo those that have arrived ahead of them."""
        self.hold_back(videos)
        earlier = {video for video in videos if not self._is_new(video)}
        sidecars, of_earlier = _sidecars_of(videos), _sidecars_of(earlier)
        for name in self._below(_BEFORE) if videos else ():
            if name.endswith(".jsonl"):
                self._restore_rows(name, videos, earlier)
            elif name in sidecars and (before := self._before(name)):
                self._storage.write(f"{FOLDER}/{name}", before)
            elif name in of_earlier:
                self._storage.remove(f"{FOLDER}/{name}")

    def note_video(self, video: str) -> None:
        """Record that a video has come with this upload."""
        self._storage.write(f"{_ARRIVED}/{video}", b"")
        self.release([video])
        replaced = self._storage.names(posixpath.dirname(f"{_BEFORE}/{video}"))
        for name in names_beside(video):
            if posixpath.basename(name) in replaced:
                self._keep_for_earlier_videos(name)

    def unwanted_sidecars(self, names: Collection[str], refused: Iterable[str], removed: Iterable[str]) -> set[str]:
        """Return those of these files that describe a refused video, or a removed one and no other."""
        of_removed = _sidecars_of(removed).intersection(names)
        if of_removed:
            of_removed -= _sidecars_of(self._videos)
        return _sidecars_of(refused).intersection(names) | of_removed

    def add(self, name: str, data: bytes, removed: Collection[str]) -> None:
        """Store a sidecar, or add a table's rows but for those of refused and `removed` videos.

        Raises:
            ValueError: it cannot be read as a table, and would replace one.
        """
        stem = table_stem(name)
        if stem is None or name in _sidecars_of(self._videos):
            self._add_sidecar(name, data)
        elif posixpath.basename(name) in (*VIDEO_LINES, *CAPTION_LINES):
            self._add_lines(stem, name, data, removed)
        else:
            self._add_table(stem, name, data, removed)

    def own(self, videos: Collection[str]) -> OwnCaptions:
        """Find the captions of these videos, which may be gone already."""
        others = self._videos.difference(videos)
        found = OwnCaptions([], [], [], [])
        in_tables = set[str]()
        for stem in self._stems():
            stored = self._stored(stem)
            in_tables.update(stored.files)
            described = self._editor.readers(stored.table, videos).keys()
            if not described:
                continue
            shared = described & self._editor.readers(stored.table, others).keys()
            if described - shared:
                found.tables.extend(stored.files)
            if shared:
                found.shared.extend(stored.files)
        sidecars, of_others = _sidecars_of(videos), _sidecars_of(others)
        for name in sorted(self._names - in_tables):
            if name in sidecars:
                (found.shared if name in of_others else found.sidecars).append(name)
            elif table_stem(name) and name not in of_others and self._may_name(name, videos):
                found.unreadable.append(name)
        return found

    def delete(self, videos: Collection[str]) -> None:
        """Delete the sidecars and the rows that only these videos read."""
        own = self.own(videos)
        self._storage.remove_tree(_BEFORE)
        for stem in sorted(set(filter(None, map(table_stem, own.tables)))):
            stored = self._stored(stem)
            self._save(stem, self._without(stored.table, videos), stored.table.separator, stored.files)
        self._storage.remove_all([f"{FOLDER}/{name}" for name in own.sidecars])
        for folder in {posixpath.dirname(f"{FOLDER}/{name}") for name in (*videos, *own.sidecars, *own.tables)}:
            self._storage.remove_leftovers(folder)

    def _add_sidecar(self, name: str, data: bytes) -> None:
        before = self._read(f"{FOLDER}/{name}")
        if before != data:
            self._storage.write(f"{_BEFORE}/{name}", before or b"")
            self._keep_for_earlier_videos(name)
            self._storage.write(f"{FOLDER}/{name}", data)

    def _keep_for_earlier_videos(self, sidecar: str) -> None:
        """Keep a replaced `a.txt` as `a.mp4.txt`, if the new one has come with `a.mov`."""
        before = self._before(sidecar)
        if not before:
            return
        folder = posixpath.dirname(sidecar)
        beside = (posixpath.join(folder, name) for name in self._storage.names(f"{FOLDER}/{folder}".rstrip("/")))
        readers = [video for video in filter(has_films_name, beside) if sidecar in names_beside(video)]
        earlier = [video for video in readers if not self._is_new(video)]
        for video in earlier if earlier != readers else ():
            own = video + sidecar.removeprefix(posixpath.splitext(video)[0])
            if own in names_beside(video) and not self._storage.exists(f"{FOLDER}/{own}"):
                self._storage.write(f"{FOLDER}/{own}", before)

    def _add_table(self, stem: str, name: str, data: bytes, removed: Collection[str]) -> None:
        stored = self._stored(stem)
        try:
            new = self._editor.parse(name, {name: data})
            if not new.rows:
                raise ValueError("it has no row that names a video")
        except ValueError:
            if stored.files:
                raise
            self._storage.write(f"{FOLDER}/{name}", data)  # the job says what is wrong with it
            return
        rows = self._added_up(stem, stored, new, removed)
        if rows == new.rows:
            self._replace(name, data, stored.files)
        else:
            self._save(stem, rows, stored.table.separator or new.separator, stored.files)

    def _add_lines(self, stem: str, name: str, data: bytes, removed: Collection[str]) -> None:
        """Turn `videos.txt` and its captions into a table once both are there, so that the next two can follow."""
        stored = self._stored(stem)
        if any(each.endswith(".txt") for each in stored.files):  # as an earlier release has left them
            self._save(stem, stored.table.rows, stored.table.separator, stored.files)
            stored = self._stored(stem)
        self._storage.write(f"{FOLDER}/{name}", data)
        self._names.add(name)
        for file in self._files_of(stem):
            if file.endswith(".txt") and (lines := self._parse_stored(file)):
                rows = self._added_up(stem, stored, lines.table, removed)
                self._save(stem, rows, stored.table.separator, [*stored.files, *lines.files])
                return

    def _added_up(self, stem: str, stored: _Stored, new: Table, removed: Collection[str]) -> RowsByKey:
        held_back = self._editor.readers(new, self.refused())
        wanted = {key: rows for key, rows in self._without(new, removed).items() if key not in held_back}
        rows = self._editor.added_up(stored.table, new._replace(rows=wanted), self._videos)
        if rows != stored.table.rows:
            self._storage.write(f"{_BEFORE}/{stem}.jsonl", as_lines(stored.table.rows))
        return rows

    def _restore_rows(self, name: str, videos: Collection[str], earlier: set[str]) -> None:
        stem = name.removesuffix(".jsonl")
        before, stored = self._editor.parse(name, {name: self._before(name) or b""}), self._stored(stem)
        rows = dict(stored.table.rows)
        for key, its_videos in self._editor.readers(stored.table, videos).items():
            if key in before.rows:
                rows[key] = before.rows[key]
            elif its_videos <= earlier:
                del rows[key]
        if rows != stored.table.rows:
            self._save(stem, rows, stored.table.separator, stored.files)

    def _without(self, table: Table, videos: Collection[str]) -> RowsByKey:
        """Return the rows but for those that only these videos read."""
        own = self._editor.readers(table, videos).keys()
        own_alone = own - self._editor.readers(table, self._videos.difference(videos)).keys()
        return {key: rows for key, rows in table.rows.items() if key not in own_alone}

    def _save(self, stem: str, rows: RowsByKey, separator: str, files: Collection[str]) -> None:
        name, data = self._editor.file_of(stem, rows, separator) if rows else (None, b"")
        self._replace(name, data, files)

    def _replace(self, name: str | None, data: bytes, files: Collection[str]) -> None:
        """Write a file, if there is a `name`, and only then delete those whose place it takes."""
        if name is not None:
            self._storage.write(f"{FOLDER}/{name}", data)
            self._names.add(name)
        outdated = [each for each in files if each != name]
        self._storage.remove_all([f"{FOLDER}/{each}" for each in outdated])
        self._names.difference_update(outdated)

    def _stored(self, stem: str) -> _Stored:
        """Read a table from all its files that can be read. As in a job, the first with a row for a video counts."""
        parts = list(filter(None, map(self._parse_stored, self._files_of(stem))))
        if len(parts) == 1:
            return parts[0]
        rows: RowsByKey = {}
        for part in reversed(parts):
            rows |= part.table.rows
        return _Stored(self._editor.table_of(stem, rows), [file for part in parts for file in part.files])

    def _parse_stored(self, name: str) -> _Stored | None:
        folder, leaf = posixpath.split(name)
        if leaf in CAPTION_LINES:
            return None
        files = [name]
        if leaf in VIDEO_LINES:
            beside = (posixpath.join(folder, each) for each in CAPTION_LINES)
            files += [each for each in beside if each in self._names][:1]
        with suppress(ValueError):
            table = self._editor.parse(name, {each: self._storage.read(f"{FOLDER}/{each}") for each in files})
            if table.rows:
                return _Stored(table, files)
        return None

    def _may_name(self, table: str, videos: Collection[str]) -> bool:
        data = self._storage.read(f"{FOLDER}/{table}")
        stems = (posixpath.splitext(posixpath.basename(video))[0] for video in videos)
        return b"\0" in data or any(stem.encode() in data for stem in stems)

    def _stems(self) -> list[str]:
        return sorted(set(filter(None, map(table_stem, self._names))))

    def _files_of(self, stem: str) -> list[str]:
        start = stem.removesuffix(STEM_OF_LINES)
        return sorted(name for name in self._names if name.startswith(start) and table_stem(name) == stem)

    def _is_new(self, video: str) -> bool:
        return self._storage.exists(f"{_ARRIVED}/{video}")

    def _before(self, name: str) -> bytes | None:
        return self._read(f"{_BEFORE}/{name}")

    def _read(self, path: str) -> bytes | None:
        try:
            return self._storage.read(path)
        except (FileNotFoundError, NotADirectoryError, IsADirectoryError):
            return None

    def _below(self, folder: str) -> list[str]:
        self._storage.fs.invalidate_cache()
        top = self._storage.path(folder)
        paths = (path.removeprefix(f"{top}/") for path in self._storage.fs.find(top))
        return [path for path in paths if not posixpath.basename(path).startswith(TEMPORARY_PREFIX)]

    @cached_property
    def _names(self) -> set[str]:
        return set(self._below(FOLDER))

    @cached_property
    def _videos(self) -> set[str]:
        return set(filter(has_films_name, self._names))

    @cached_property
    def _editor(self) -> TableEditor:
        """Read tables with the job's settings, or with the defaults, as a takedown must not depend on job.yaml."""
        try:
            options = Input.model_validate(read_yaml(self._storage.read("job.yaml"))["input"])
        except (OSError, ValueError, KeyError, TypeError):
            options = Input(uris=[FOLDER])
        return TableEditor(self._storage.url(FOLDER), self._names, options)


def _sidecars_of(videos: Iterable[str]) -> set[str]:
    return {name for video in videos for name in possible_sidecars(video)}
