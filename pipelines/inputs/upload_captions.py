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
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

from curation.data_files import read_yaml
from curation.lists.layout import ListedClip
from curation.lists.reader import NoColumn
from curation.plural import plural
from curation.storage.storage import TEMPORARY_PREFIX, Storage
from pipelines.catalog.words.formatting import some_of
from pipelines.inputs._caption_folder import (
    CaptionFolder,
    OwnCaptions,
    Place,
    may_name,
    sidecar_readers,
    usual_table_name,
)
from pipelines.inputs._caption_tables import CAPTION_LINES, VIDEO_LINES
from pipelines.inputs._sidecars import SUFFIXES, values_of
from pipelines.inputs._tree import FILE_BYTES
from pipelines.inputs._upload_tables import Table, is_table_only, may_be_table
from pipelines.inputs.folder import has_films_name
from pipelines.inputs.found import Reading
from pipelines.spec.sections import Input

# ----------------------------------------------------------------------------------------------------------------------
# The one rule by which uploaded files become captions. The page shows its result, and queueing the job stores it.
#
# A file is a sidecar if a video has its name, and otherwise a table if it can be read as one, whatever it is called.
# Within one upload, captions rank as in any folder. Together, they replace those of earlier uploads.

_HEADER = "its first line should read like file_name,caption"
_NAMES_SHOWN = 3
_SIDECAR_SUFFIXES = sorted(SUFFIXES, key=len, reverse=True)


@dataclass
class Outcome:
    """What became of uploaded files, by name.

    Attributes:
        readers: the videos that each describes.
        problems: why all or some of its captions reach no video.
    """

    readers: dict[str, list[str]] = field(default_factory=dict)
    problems: dict[str, str] = field(default_factory=dict)


def usual_name(name: str) -> str:
    """Return the name under which a job finds a sidecar: `a.txt` for `a.TXT`."""
    suffix = next((each for each in _SIDECAR_SUFFIXES if name.lower().endswith(each)), "")
    return name[: len(name) - len(suffix)] + suffix


def read_table(folder: CaptionFolder, name: str, files: Mapping[str, bytes]) -> Table:
    """Read the table `name` among these files. Raises ValueError with a reason for the page."""
    try:
        table = folder.editor.parse(name, files)
    except ValueError as error:
        if isinstance(error, NoColumn) or "(set input.column)" in str(error):
            raise ValueError(f"no column names the videos; {_HEADER}") from None
        raise ValueError(str(error).removeprefix(f"{folder.place.root}/{name}").lstrip(":, ")) from None
    if not table.rows:
        raise ValueError("it has no row that names a video")
    return table


def merge(folder: CaptionFolder, batches: Iterable[CaptionFolder], new_videos: Collection[str]) -> Outcome:
    """Add the files of one upload to a folder, batch by batch."""
    merging = _Merge(folder, new_videos)
    for batch in batches:
        merging.add(batch)
    merging.end()
    return merging.outcome


class _Merge:
    def __init__(self, folder: CaptionFolder, new_videos: Collection[str]) -> None:
        self.outcome = Outcome()
        self._folder, self._new_videos = folder, new_videos
        self._alone = CaptionFolder(folder.place)  # the upload without what was there
        self._lines: dict[str, bytes] = {}  # `videos.txt` or its captions, until the other comes
        self._paired: set[str] = set()
        self._by_stem = {_stem(video): video for video in folder.place.videos}

    def add(self, batch: CaptionFolder) -> None:
        readers = sidecar_readers(batch.files, self._folder.place.videos)
        for name in sorted(batch.files):
            self.outcome.problems.pop(name, None)
            data = batch.content(name)
            if not self._folder.has_room_for(name):
                self.outcome.problems[name] = "the dataset has a file or folder of that name; rename it"
            elif name in readers:
                self._add_sidecar(name, data, readers[name])
            elif posixpath.basename(name) in (*VIDEO_LINES, *CAPTION_LINES):
                self._add_lines(name, data)
            elif may_be_table(name) and not name.endswith(".txt"):
                self._add_table(name, {name: data})
            else:
                self._add_unmatched(name, data)

    def end(self) -> None:
        """Where an earlier file of another kind would win, write the new caption as the sidecar that ranks first."""
        for name in sorted(self._lines.keys() - self._paired):
            if not self._add_if_table(name, self._lines[name]):
                self.outcome.problems[name] = f"send {VIDEO_LINES[0]} and {CAPTION_LINES[0]} together"
        described = {video for videos in self.outcome.readers.values() for video in videos}
        wanted, merged = self._alone.captions(described), self._folder.captions(described)
        outranked = [video for video in wanted if wanted[video] != merged.get(video) and len(wanted[video]) == 1]
        for video in outranked:
            self._folder.write(f"{video}.txt", wanted[video][0].encode())
        merged |= self._folder.captions(outranked)
        for name, videos in self.outcome.readers.items():
            if unused := [video for video in videos if video in wanted and wanted[video] != merged.get(video)]:
                why = "an earlier table with time spans counts instead; send that table again with the new captions"
                self.outcome.problems[name] = f"for {some_of(unused, most=_NAMES_SHOWN)}, {why}"

    def _add_sidecar(self, name: str, data: bytes, videos: list[str]) -> None:
        """An `a.txt` that comes with a new `a.mov` is stored as `a.mov.txt`: an earlier `a.mp4` keeps its own."""
        new = [video for video in videos if video in self._new_videos]
        names = [name]
        if new and new != videos:
            suffix = next(each for each in _SIDECAR_SUFFIXES if name.endswith(each))
            videos, names = new, [video + suffix for video in new]
        for each in names:
            self._folder.write(each, data)
            self._alone.write(each, data)
        self.outcome.readers[name] = videos
        remarks: list[str] = []
        values_of({name: data}, Reading(self._folder.place.options, remarks.append))
        for remark in remarks:
            if why := remark.partition("this sidecar is ignored: ")[2]:
                self.outcome.problems[name] = f"it cannot be read: {why}"

    def _add_unmatched(self, name: str, data: bytes) -> None:
        """It may be a table under any name. Otherwise it is kept, since its video may come later."""
        if self._add_if_table(name, data):
            return
        self._folder.write(name, data)
        self.outcome.problems[name] = "no uploaded video or photo has this name"
        if video := self._by_stem.get(_stem(name)):
            self.outcome.problems[name] += f"; for {video}, send it in a folder of the same path"

    def _add_if_table(self, name: str, data: bytes) -> bool:
        """Return whether a file with a sidecar's suffix was a table. Any JSON object can look like one."""
        suffix = posixpath.splitext(name)[1]
        if suffix not in (".json", ".txt"):
            return False
        as_table = usual_table_name(name)
        try:
            table = read_table(self._folder, as_table, {as_table: data})
        except ValueError:
            return False
        if suffix == ".json" and not self._folder.editor.readers(table, self._folder.place.videos):
            return False
        self._add_rows(name, table, None)
        return True

    def _add_lines(self, name: str, data: bytes) -> None:
        self._lines[name] = data
        self._paired.discard(name)
        folder = posixpath.dirname(name)
        beside = [each for each in self._lines.keys() - self._paired if posixpath.dirname(each) == folder]
        videos = [each for each in beside if posixpath.basename(each) in VIDEO_LINES]
        if videos and len(beside) > len(videos):
            self._paired.update(beside)
            self._add_table(videos[0], {each: self._lines[each] for each in beside})

    def _add_table(self, name: str, files: dict[str, bytes]) -> None:
        try:
            table = read_table(self._folder, name, files)
        except ValueError as error:
            self.outcome.problems[name] = (
                str(error) if len(files) == 1 else "its lines do not match those of its captions"
            )
            return
        self._add_rows(name, table, files[name] if len(files) == 1 else None)

    def _add_rows(self, name: str, table: Table, data: bytes | None) -> None:
        self._folder.add_rows(name, table, data)
        self._alone.add_rows(name, table, data)
        readers = self._folder.editor.readers(table, self._folder.place.videos)
        self.outcome.readers[name] = sorted({*self.outcome.readers.get(name, ())}.union(*readers.values()))
        has_captions = any(clip.caption for clips in table.as_read.by_key.values() for clip in clips)
        if not has_captions and self._folder.place.options.caption != "off":
            self.outcome.problems[name] = f"no column called caption has a text; {_HEADER}"
        elif unmatched := [key for key in table.rows if key not in readers]:
            rows = plural(len(unmatched), "row names", "rows name")
            self.outcome.problems[name] = f"{rows} no video: {some_of(unmatched, most=_NAMES_SHOWN)}"
        elif repeated := [key for key, clips in table.as_read.by_key.items() if _has_unused_rows(clips)]:
            names = some_of(repeated, most=_NAMES_SHOWN)
            self.outcome.problems[name] = f"it has several rows for {names}; without time spans, only the first counts"


def _has_unused_rows(clips: Sequence[ListedClip]) -> bool:
    return len({clip.caption for clip in clips}) > 1 and not any(clip.span for clip in clips)


def _stem(name: str) -> str:
    return posixpath.splitext(posixpath.basename(name))[0]


# ----------------------------------------------------------------------------------------------------------------------

FOLDER = "uploads"
STATE = ".upload"
MOST_BYTES = FILE_BYTES
"""Of a file of captions. A job reads no larger one."""
_ARRIVED, _UNFINISHED = "arrived", "unfinished"
_REFUSED, _PROBLEMS = f"{STATE}/refused.json", f"{STATE}/problems.json"
_PLAIN_OPTIONS = Input(uris=[FOLDER])
_NOWHERE = f"upload://{FOLDER}"  # a root at which no file is looked for on the disk


class Matches(NamedTuple):
    """What a job would make of chosen files: each video's `captions` and `earlier` ones, and the rest as `Outcome`."""

    captions: dict[str, list[str]]
    earlier: dict[str, list[str]]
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
    described = {*videos}.union(*readers.values())
    before = stored.captions(described.intersection(earlier)) if stored else {}
    return Matches(folder.captions(described), before, readers, problems)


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
        if (refused or removed) and (may_be_table(name) or may_name(data, [*refused, *removed])):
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

    def captions(self, videos: Iterable[str]) -> dict[str, list[str]]:
        """Return the captions that these videos have in `uploads/`."""
        return self._folder(FOLDER, self.place).captions(videos)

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
        except OSError, ValueError, KeyError, TypeError:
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
