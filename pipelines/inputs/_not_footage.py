"""What a search of folders leaves out although it holds video: Clipmill's own outputs, unfinished downloads, deleted
videos and previews.

These are read all the same when the input names their folder itself.
"""

import os
import re
from array import array
from collections.abc import Callable, Collection, Iterable, Iterator

import numpy as np

from curation.clips.mark import has_mark
from curation.fetch.location import local_path
from curation.plural import plural
from pipelines.inputs._trash import Trash, is_trash
from pipelines.inputs._unfinished import unfinished
from pipelines.inputs.found import Found

_MEDIA = re.compile(r"(part-[0-9a-f]{32}-\d+|pack-[0-9a-f]{32})\.tar")
_SPLIT_CLIP = re.compile(r"(.*)_\d{4,}\.mp4", re.S)
_TRAINING_STAGE = re.compile(r"\d\d-.+")


class NotFootage:
    """One search below the folder `top`. Folders are given to `among` before those inside them."""

    def __init__(self, top: str, keep_unfinished: bool = False, keep_trash: bool = False) -> None:
        self.top, self._keep_unfinished = top.rstrip("/"), keep_unfinished
        self._stems = array("q")  # hashes of the videos' names
        self._outputs: dict[str, str] = {}  # folders that are left out whole, and what each is
        self._datasets: dict[str, None] = {}
        self._unfinished: list[str] = []
        self._split = 0
        self._trash = None if keep_trash else Trash()

    def among(self, folder: str, names: Collection[str]) -> set[str]:
        """The files of a folder that are left out."""
        folder = folder.rstrip("/")
        if any(each in self._outputs for each in self.down_to(folder)):
            return set(names)
        if folder != self.top and (kind := _kind_of_output(folder, names)):
            self._outputs[folder] = kind
            return set(names)
        if self.is_trash(f"{folder}/"):
            return set(names)
        trash = set() if self._trash is None else set(filter(is_trash, names))
        partial = set() if self._keep_unfinished else unfinished(folder, names) - trash
        self._unfinished += sorted(partial)
        return trash | partial | self._stored_clips(folder, names)

    def is_trash(self, uri: str) -> bool:
        """Whether a file is a deleted one or a preview. The names of the folders down to `top` do not count."""
        return self._trash is not None and is_trash(self._below_top(uri))

    def count_trash(self, videos: Iterable[str]) -> None:
        """Take note of the uris that `among` has left out as deleted videos or previews."""
        for uri in videos:
            if self._trash is not None and self.is_trash(uri):
                self._trash.add(self._below_top(uri))

    def _below_top(self, uri: str) -> str:
        return (local_path(uri) or uri).removeprefix(f"{local_path(self.top) or self.top}/")

    def down_to(self, folder: str) -> Iterator[str]:
        """The folders below `top` on the way to this one, and itself."""
        way = self.top
        for step in filter(None, folder.removeprefix(self.top).split("/")):
            yield (way := f"{way}/{step}")

    def note_video(self, uri: str) -> None:
        """Clips that were cut out of it are left out, also if another partition curates it."""
        self._stems.append(hash(os.path.splitext(os.path.basename(local_path(uri) or ""))[0]))

    def without_split_clips(self, sources: Iterable[Found]) -> Iterator[Found]:
        """All but what `clipmill clip` has cut out of another of the sources."""
        clips = []
        for source in sources:
            path = local_path(source.uri) or ""
            name = os.path.basename(path)
            if (clip := _SPLIT_CLIP.fullmatch(name)) and source.size and has_mark(path):
                clips.append((source, hash(clip[1])))
            else:
                self.note_video(source.uri)
                yield source
        has_original = np.isin([stem for _, stem in clips], self._stems)
        self._split += int(has_original.sum())
        yield from (source for (source, _), left_out in zip(clips, has_original, strict=True) if not left_out)

    def report(self, say: Callable[[str], None]) -> None:
        for folder, kind in self._outputs.items():
            say(f"{folder}: left out, because it is {kind} by Clipmill; to curate it anyway, name it as an input")
        for folder in self._datasets:
            say(f"{folder}: is a dataset, so its clips are left out; to curate them again, name {folder}/shards/NAME")
        if self._unfinished:
            number = len(self._unfinished)
            what = f"{number} unfinished downloads, such as" if number > 1 else "the unfinished download"
            say(f"{self.top}: left out {what} {self._unfinished[0]}")
        if self._trash is not None:
            self._trash.report(self.top, say)
        if self._split:
            say(
                f"{self.top}: left out {plural(self._split, 'clip')} that `clipmill clip` has cut out of its other "
                "videos"
            )

    def _stored_clips(self, folder: str, names: Collection[str]) -> set[str]:
        """The tars of a dataset's `media/`, `shards/` and `versions/`."""
        inside = next(
            (each for each in self.down_to(folder) if each.endswith(("/media", "/shards", "/versions"))), None
        )
        if inside is None:
            return set()
        there = set(names)
        tars = {name for name in names if name.endswith(".tar")}
        ours = {name for name in tars if _MEDIA.fullmatch(name) or f"{name[:-4]}.index.parquet" in there}
        if ours:
            above = (f"{folder}/".rpartition(name)[0] for name in ("/media", "/shards/", "/versions/"))
            self._datasets[max(above, key=len)] = None
        return ours


def _kind_of_output(folder: str, names: Collection[str]) -> str | None:
    if ".clipmill.json" in names:
        return "an export"
    if "study.json" in names and {"votes.jsonl", "train.yaml"}.intersection(names):
        return "a study"
    if "metrics.jsonl" in names and _TRAINING_STAGE.fullmatch(folder.rpartition("/")[2]):
        return "a training stage"
    return None
