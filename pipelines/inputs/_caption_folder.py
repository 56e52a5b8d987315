"""A folder of uploaded sidecars and tables. It changes in memory, so that a job's view of it can be shown first."""

import posixpath
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import PurePosixPath
from typing import NamedTuple

from curation.dataset.entries import CAPTION, values_by_span
from curation.storage.storage import Storage
from pipelines.inputs._caption_tables import CAPTION_LINES, TABLE, VIDEO_LINES
from pipelines.inputs._metadata import Metadata, possible_sidecars
from pipelines.inputs._sidecars import names_beside, other_spellings, values_of
from pipelines.inputs._upload_tables import RowsByKey, Table, TableEditor, may_be_table
from pipelines.inputs.found import Found, Reading
from pipelines.spec.sections import Input

_USUAL_STEM = "metadata"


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


class Stored(NamedTuple):
    """A table, and the files that it was read from."""

    table: Table
    files: list[str]


class Place(NamedTuple):
    """Where a job will find uploaded captions, the videos that are there, and the job's settings."""

    root: str
    videos: Collection[str]
    options: Input


def sidecar_readers(names: Collection[str], videos: Iterable[str]) -> dict[str, list[str]]:
    """Return which of the videos read each of these files as a sidecar."""
    starts = {_start(name) for name in names}
    videos = sorted(video for video in videos if _start(video) in starts)
    spellings = other_spellings([*names, *videos])
    readers = defaultdict(list)
    for video in videos:
        for name in (spellings.get(each, each) for each in possible_sidecars(video)):
            if name in names:
                readers[name].append(video)
    return dict(readers)


def _start(name: str) -> str:
    return posixpath.basename(name).partition(".")[0].lower()


class CaptionFolder:
    """Files by their paths below the folder. `names` and `read` make it a `Tree` at the place's root."""

    def __init__(
        self, place: Place, files: Iterable[str] = (), read: Callable[[str], bytes] = lambda name: b""
    ) -> None:
        self.place, self.files, self._read = place, set(files), read
        self.editor = TableEditor(place.root, self, place.options)
        self._changes: dict[str, bytes | None] = {}
        self._folders: dict[str, set[str]] = defaultdict(set)
        for name in (*place.videos, *self.files):
            self._list(name)

    def names(self, folder: str) -> Collection[str]:
        return self._folders.get(folder, ())

    def read(self, path: str) -> bytes:
        return self.content(path.removeprefix(f"{self.place.root}/"))

    def content(self, name: str) -> bytes:
        """Raises ValueError if there is no such file."""
        if name not in self.files:
            raise ValueError("it is not there")
        changed = self._changes.get(name)
        return self._read(name) if changed is None else changed

    def has_room_for(self, name: str) -> bool:
        """Return whether no folder has this name, and no file that of one of its folders."""
        above = (str(each) for each in PurePosixPath(name).parents)
        is_below_file = any(each in self.files or each in self.place.videos for each in above)
        return not is_below_file and not self.names(f"{self.place.root}/{name}")

    def write(self, name: str, data: bytes) -> None:
        self._changes[name] = data
        self.files.add(name)
        self._list(name)

    def remove(self, names: Iterable[str]) -> None:
        for name in names:
            self._changes[name] = None
            self.files.discard(name)
            folder, leaf = posixpath.split(f"{self.place.root}/{name}")
            self._folders[folder].discard(leaf)

    def save(self, storage: Storage, folder: str) -> None:
        """Write the new files, and only then delete those whose place they take."""
        for name, data in self._changes.items():
            if data is not None:
                storage.write(f"{folder}/{name}", data)
        storage.remove_all([f"{folder}/{name}" for name, data in self._changes.items() if data is None])

    def captions(self, videos: Iterable[str]) -> dict[str, list[str]]:
        """Return the captions that a job gives each video: one, or one for each of its time spans."""
        reading, root = Reading(self.place.options, lambda _: None), self.place.root
        metadata, found = Metadata(reading, self), {}
        spellings = other_spellings([*self.files, *self.place.videos])
        for video in videos if reading.options.sidecars else ():
            path = f"{root}/{video}"
            names = (spellings.get(name, name) for name in names_beside(video))
            beside = {f"{root}/{name}": self.content(name) for name in names if name in self.files}
            sidecar = values_of({**metadata.files_apart(path, root), **beside}, reading, self)
            source = metadata.described(Found(path), path, root, sidecar)
            spans = values_by_span([source.part or {}]) if source else []
            if captions := [str(values[CAPTION]) for _, values in spans if CAPTION in values]:
                found[video] = captions
        return found

    def add_rows(self, name: str, new: Table, data: bytes | None) -> None:
        """Join a table's rows to those of its folder, under a name that a job reads. `data`: its file, if it is one."""
        folder, leaf = posixpath.split(name)
        beside = sorted(self.names(f"{self.place.root}/{folder}".rstrip("/")))
        first_to_count = sorted(beside, key=lambda each: not each.startswith(f"{_USUAL_STEM}."))
        read_by_job = [posixpath.join(folder, each) for each in first_to_count if _is_read_by_job(each)]
        stored = self._tables(read_by_job)
        if not stored and data is not None and TABLE.fullmatch(leaf):
            self.write(name, data)
            return
        files = [file for each in stored for file in each.files]
        stem = _stem(files[0]) if files else posixpath.join(folder, _USUAL_STEM)
        rows: RowsByKey = {}
        for each in reversed(stored):
            rows |= each.table.rows
        rows = self.editor.added_up(self.editor.table_of(stem, rows), new, self.place.videos)
        self._replace(files, stem, rows, stored[0].table.separator if stored else new.separator)

    def own(self, videos: Collection[str], others: Collection[str]) -> OwnCaptions:
        """Find the captions of these videos, which may be gone already."""
        found = OwnCaptions([], [], [], [])
        in_tables = set[str]()
        for table, files in self._tables(self._possible_tables([*videos, *others])):
            in_tables.update(files)
            described = self.editor.readers(table, videos).keys()
            shared = described & self.editor.readers(table, others).keys() if described else set()
            if described - shared:
                found.tables.extend(files)
            if shared:
                found.shared.extend(files)
        sidecars, of_others = sidecar_readers(self.files, videos), sidecar_readers(self.files, others)
        for name in sorted(self.files - in_tables):
            if name in sidecars:
                (found.shared if name in of_others else found.sidecars).append(name)
            elif may_be_table(name) and name not in of_others and may_name(self.content(name), videos):
                found.unreadable.append(name)
        return found

    def delete(self, videos: Collection[str], others: Collection[str]) -> OwnCaptions:
        """Delete the sidecars and the rows that these videos read, and none of the others. Returns what there was."""
        own = self.own(videos, others)
        self.delete_rows(videos, others)
        self.remove(own.sidecars)
        return own

    def delete_rows(self, videos: Collection[str], others: Collection[str]) -> None:
        """Do the same for the tables alone."""
        for name in self._possible_tables([*videos, *others]) if videos else ():
            for table, files in self._tables([name]):
                gone = self.editor.readers(table, videos).keys() - self.editor.readers(table, others).keys()
                if gone:
                    rows = {key: same for key, same in table.rows.items() if key not in gone}
                    self._replace(files, _stem(name), rows, table.separator)

    def _possible_tables(self, videos: Collection[str]) -> list[str]:
        """A text or JSON file under any name may be a table, unless it is a video's sidecar."""
        unread = self.files - sidecar_readers(self.files, videos).keys()
        others = (name for name in unread if name.endswith((".txt", ".json")))
        return sorted({*filter(may_be_table, self.files), *others})

    def _replace(self, files: Collection[str], stem: str, rows: RowsByKey, separator: str) -> None:
        self.remove(files)
        if not rows:
            return
        name, data = self.editor.file_of(stem, rows, separator)
        for other in self._tables([name]):  # another table has that name
            name, data = self.editor.file_of(stem, other.table.rows | rows, "")
        self.write(name, data)

    def _tables(self, names: Iterable[str]) -> list[Stored]:
        """Read those of these files that are tables. `videos.txt` is one together with its captions."""
        found = []
        for name in names:
            folder, leaf = posixpath.split(name)
            has_video_lines = any(posixpath.join(folder, each) in self.files for each in VIDEO_LINES)
            if (leaf in CAPTION_LINES and has_video_lines) or name not in self.files:
                continue
            beside = (posixpath.join(folder, each) for each in CAPTION_LINES if leaf in VIDEO_LINES)
            files = [name, *[each for each in beside if each in self.files][:1]]
            read_as = name if may_be_table(name) else usual_table_name(name)
            with suppress(ValueError):
                contents = {each: self.content(each) for each in files}
                table = self.editor.parse(read_as, contents | {read_as: contents[name]})
                if table.rows:
                    found.append(Stored(table, files))
        return found

    def _list(self, name: str) -> None:
        while name:
            name, leaf = posixpath.split(name)
            self._folders[f"{self.place.root}/{name}".rstrip("/")].add(leaf)


def may_name(data: bytes, videos: Collection[str]) -> bool:
    """Return whether a file can hold one of these videos' names, perhaps in UTF-16 or with JSON's escapes."""
    stems = (posixpath.splitext(posixpath.basename(video))[0] for video in videos)
    return b"\0" in data or b"\\u" in data or any(stem.encode() in data for stem in stems)


def usual_table_name(name: str) -> str:
    """Return a name beside this one, under which its file would be read as a table of captions."""
    return posixpath.join(posixpath.dirname(name), f"captions{posixpath.splitext(name)[1]}")


def _is_read_by_job(leaf: str) -> bool:
    return bool(TABLE.fullmatch(leaf)) or leaf in VIDEO_LINES


def _stem(table: str) -> str:
    folder, leaf = posixpath.split(table)
    return posixpath.join(folder, "prompts") if leaf in VIDEO_LINES else posixpath.splitext(table)[0]
