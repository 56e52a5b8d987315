"""The captions among a job's uploads: they are collected as they arrive, and merged once when the job is queued.

An upload's files come in any order, so the job's folder keeps its state:

    .upload/1/NAME, .upload/2/NAME    files of captions; a table or a repeated name begins the next batch
    .upload/arrived/NAME              an empty file for each video that is new
    .upload/refused.json              videos that were refused as namesakes; their captions are held back
    .upload/unfinished                the upload was cancelled, perhaps before its first file
    .upload/problems.json             after the merge: which files have not given all their captions, and why
"""

import json
import posixpath
from collections.abc import Collection, Iterable, Mapping
from functools import cached_property
from typing import Any, NamedTuple

from curation.data_files import read_yaml
from curation.storage.storage import TEMPORARY_PREFIX, Storage
from pipelines.inputs._caption_folder import CaptionFolder, OwnCaptions, Place, sidecar_readers
from pipelines.inputs._caption_merge import Outcome, merge, read_table, usual_name
from pipelines.inputs._tree import FILE_BYTES
from pipelines.inputs._upload_tables import is_table_only, may_be_table
from pipelines.inputs.folder import has_films_name
from pipelines.spec.sections import Input

FOLDER = "uploads"
STATE = ".upload"
MOST_BYTES = FILE_BYTES
"""Of a file of captions. A job reads no larger one."""
_ARRIVED, _UNFINISHED = "arrived", "unfinished"
_REFUSED, _PROBLEMS = f"{STATE}/refused.json", f"{STATE}/problems.json"
_PLAIN_OPTIONS = Input(uris=[FOLDER])
_NOWHERE = f"upload://{FOLDER}"  # a root at which no file is looked for on the disk


class Matches(NamedTuple):
    """What a job would make of chosen files: the `captions` of each video, and the rest as in `Outcome`."""

    captions: dict[str, list[str]]
    readers: dict[str, list[str]]
    problems: dict[str, str]


def is_unfinished(storage: Storage) -> bool:
    """Return whether a job has an upload that nobody has declared whole."""
    return bool(storage.folders(STATE)) or storage.exists(f"{STATE}/{_UNFINISHED}")


def note_unfinished(storage: Storage) -> None:
    """Record that a job still lacks its upload."""
    storage.write(f"{STATE}/{_UNFINISHED}", b"")


def end_upload(storage: Storage) -> None:
    """Merge the collected captions into `uploads/`. After a kill, doing so again gives the same."""
    problems = {}
    if is_unfinished(storage):
        captions = UploadedCaptions(storage)
        folder, outcome = captions.merged(captions.place)
        folder.save(storage, FOLDER)
        problems = outcome.problems
    storage.remove_tree(STATE)
    if problems:
        storage.write(_PROBLEMS, json.dumps(problems).encode())


def last_problems(storage: Storage) -> dict[str, str]:
    """Return the `Outcome.problems` of a job's last upload."""
    return dict(_read_json(storage, _PROBLEMS))


def preview(
    storage: Storage | None, videos: Collection[str], files: Mapping[str, bytes], left_out: Collection[str]
) -> Matches:
    """Merge files in memory, into a job's uploads or into none. `left_out`: videos whose captions are held back."""
    stored = UploadedCaptions(storage) if storage else None
    earlier = stored.place.videos if stored else ()
    place = Place(_NOWHERE, {*earlier, *videos}, stored.place.options if stored else _PLAIN_OPTIONS)
    usual = {usual_name(name): name for name in files}
    chosen = CaptionFolder(place, usual, lambda name: files[usual[name]])
    chosen.delete(left_out, others=())
    new = set(videos).difference(earlier)
    if stored:
        folder, outcome = stored.merged(place, [chosen], new)
    else:
        folder = CaptionFolder(place)
        outcome = merge(folder, [chosen], new)
    readers = {usual.get(name, name): its for name, its in outcome.readers.items()}
    problems = {usual.get(name, name): why for name, why in outcome.problems.items()}
    return Matches(folder.captions({*videos}.union(*readers.values())), readers, problems)


class UploadedCaptions:
    """One look at a job's uploads. Its methods raise OSError, and only one caller may change them at a time."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    def refused(self) -> set[str]:
        """Return the videos whose captions are held back."""
        return set(_read_json(self._storage, _REFUSED))

    def hold_back(self, videos: Collection[str]) -> None:
        """Take no more captions for these videos."""
        if not (refused := self.refused()).issuperset(videos):
            self._storage.write(_REFUSED, json.dumps(sorted(refused.union(videos))).encode())

    def release(self, videos: Collection[str]) -> None:
        """Take captions for these videos again."""
        if not (refused := self.refused()).isdisjoint(videos):
            self._storage.write(_REFUSED, json.dumps(sorted(refused.difference(videos))).encode())

    def refuse(self, videos: Collection[str]) -> None:
        """Hold back the captions of these namesakes, and discard those that have arrived ahead of them.

        Where the job's own video has come with this upload, the first caption is taken for its own.
        """
        self.hold_back(videos)
        without_own = self._arrived().intersection(videos) if videos else set()
        for name in self._batches() if videos else ():
            batch = self._folder(name, self.place)
            described = batch.captions(without_own).keys()
            batch.delete(set(videos) - without_own, others=())
            batch.save(self._storage, name)
            without_own -= described

    def note_video(self, video: str) -> None:
        """Record that a video has come with this upload."""
        self._storage.write(f"{STATE}/{_ARRIVED}/{video}", b"")
        self.release([video])

    def unwanted_sidecars(self, names: Collection[str], refused: Iterable[str], removed: Iterable[str]) -> set[str]:
        """Return those of these files that describe a refused video, or a removed one and no other."""
        usual = {usual_name(name): name for name in names}
        of_removed = set(sidecar_readers(usual, removed))
        if of_removed:
            of_removed -= sidecar_readers(usual, self.place.videos).keys()
        return {usual[name] for name in of_removed.union(sidecar_readers(usual, refused))}

    def collect(self, name: str, data: bytes, removed: Collection[str]) -> None:
        """Keep a file until the merge, without the rows of refused and `removed` videos.

        Raises:
            ValueError: it is a table that cannot be read.
        """
        name, batches = usual_name(name), self._batches()
        if is_table_only(name):
            read_table(CaptionFolder(self.place), name, {name: data})
        if not batches or is_table_only(name) or self._storage.exists(f"{batches[-1]}/{name}"):
            number = int(posixpath.basename(batches[-1])) + 1 if batches else 1
            batches.append(f"{STATE}/{number}")
        self._storage.write(f"{batches[-1]}/{name}", data)
        refused = self.refused()
        if (refused or removed) and may_be_table(name):
            batch = self._folder(batches[-1], self.place)
            batch.delete_rows(refused, others=())
            batch.delete_rows(removed, others=set(self.place.videos).difference(removed))
            batch.save(self._storage, batches[-1])

    def merged(
        self, place: Place, more: Iterable[CaptionFolder] = (), new_videos: Iterable[str] = ()
    ) -> tuple[CaptionFolder, Outcome]:
        """Return `uploads/` as it will be with the collected captions, and with `more` after them."""
        folder = self._folder(FOLDER, place)
        batches = [self._folder(name, place) for name in self._batches()]
        return folder, merge(folder, [*batches, *more], self._arrived().union(new_videos))

    def own(self, videos: Collection[str]) -> OwnCaptions:
        """Find the captions of these videos in `uploads/`. The videos may be gone already."""
        return self._folder(FOLDER, self.place).own(videos, set(self.place.videos).difference(videos))

    def delete(self, videos: Collection[str]) -> None:
        """Delete the sidecars and the rows that only these videos read, also those that wait for the merge."""
        others = set(self.place.videos).difference(videos)
        waiting = [f"{STATE}/{name}" for name in self._storage.folders(STATE) if name != _ARRIVED]
        for name in (FOLDER, *waiting):
            folder = self._folder(name, self.place)
            own = folder.delete(videos, others)
            if name != FOLDER:
                folder.remove(own.unreadable)
            folder.save(self._storage, name)
            for parent in {posixpath.dirname(f"{name}/{each}") for each in (*videos, *own.sidecars, *own.tables)}:
                self._storage.remove_leftovers(parent)
        self._storage.remove(_PROBLEMS)

    @cached_property
    def place(self) -> Place:
        """It has the job's settings, or else the defaults, as a takedown must not depend on job.yaml."""
        try:
            options = Input.model_validate(read_yaml(self._storage.read("job.yaml"))["input"])
        except (OSError, ValueError, KeyError, TypeError):
            options = _PLAIN_OPTIONS
        return Place(self._storage.url(FOLDER), set(filter(has_films_name, self._below(FOLDER))), options)

    def _folder(self, name: str, place: Place) -> CaptionFolder:
        files = (each for each in self._below(name) if not has_films_name(each))
        return CaptionFolder(place, files, lambda file: self._storage.read(f"{name}/{file}"))

    def _batches(self) -> list[str]:
        numbers = sorted(int(name) for name in self._storage.folders(STATE) if name.isdecimal())
        return [f"{STATE}/{number}" for number in numbers]

    def _arrived(self) -> set[str]:
        return set(self._below(f"{STATE}/{_ARRIVED}"))

    def _below(self, folder: str) -> list[str]:
        paths = (path.removeprefix(f"{folder}/") for path in self._storage.files_below(folder))
        return [path for path in paths if not posixpath.basename(path).startswith(TEMPORARY_PREFIX)]


def _read_json(storage: Storage, name: str) -> Any:
    try:
        return json.loads(storage.read(name))
    except FileNotFoundError:
        return ()
