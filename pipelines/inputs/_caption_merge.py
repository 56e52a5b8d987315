"""The one rule by which uploaded files become captions. The page shows its result, and queueing the job stores it.

A file is a sidecar if a video has its name, and otherwise a table if it can be read as one, whatever it is called.
Within one upload, captions rank as in any folder. Together, they replace those of earlier uploads.
"""

import posixpath
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from curation.lists.reader import NoColumn
from curation.plural import plural
from pipelines.catalog.words.formatting import some_of
from pipelines.inputs._caption_folder import CaptionFolder, sidecar_readers
from pipelines.inputs._caption_tables import CAPTION_LINES, VIDEO_LINES
from pipelines.inputs._sidecars import SUFFIXES, values_of
from pipelines.inputs._upload_tables import Table, may_be_table
from pipelines.inputs.found import Reading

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
            elif may_be_table(name):
                self._add_table(name, {name: data})
            else:
                self._add_unmatched(name, data)

    def end(self) -> None:
        """Where an earlier file of another kind would win, write the new caption as the sidecar that ranks first."""
        for name in self._lines.keys() - self._paired:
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
        if name.endswith(".json"):
            as_table = posixpath.join(posixpath.dirname(name), "captions.json")
            try:
                table = read_table(self._folder, as_table, {as_table: data})
            except ValueError:
                table = None
            if table and self._folder.editor.readers(table, self._folder.place.videos):
                self._add_rows(name, table, None)
                return
        self._folder.write(name, data)
        self.outcome.problems[name] = "no uploaded video or photo has this name"
        if video := self._by_stem.get(_stem(name)):
            self.outcome.problems[name] += f"; for {video}, send it in a folder of the same path"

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


def _stem(name: str) -> str:
    return posixpath.splitext(posixpath.basename(name))[0]
