"""What a search of folders leaves out although it holds video: Clipmill's own outputs, unfinished downloads, deleted
videos and previews.

These are read all the same when the input names their folder itself.
"""

import os
import re
from array import array
from collections.abc import Callable, Collection, Iterable, Iterator

import numpy as np

from curation.clips.mp4 import has_mark
from curation.fetch.location import local_path
from curation.plural import plural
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


# ----------------------------------------------------------------------------------------------------------------------
# Where systems keep deleted videos, and where NAS, photo and editing software keep previews of the user's videos.
#
# Only names that a program gives are listed, and hidden folders that say what they hold. A folder that a person has
# called `trash` or `previews` is searched.

_DELETED = (
    r"\$RECYCLE\.BIN/|RECYCLER/S-1-|(?-i:RECYCLED)/|System Volume Information/",  # Windows
    r"\.[^./]*(trash|recycle|deleted)[^/]*/",  # the hidden folders of desktops, galleries and file managers
    r"\.local/share/Trash/|Network Trash Folder/",  # Linux desktops, macOS
    r"[#@]_?recycled?([ ._-]?bin)?/|Network Recycle Bin[^/]*/|trashbox/",  # Synology, QNAP, Buffalo and other NAS
    r"\.trashed-\d+-",  # Android
    r"\.stversions/|\.sync/Archive/|\.dropbox\.cache/|files_(trashbin|versions)/",  # sync clients, Nextcloud
    r"\.debris/|\.SynologyWorkingDirectory/|@synologydrive/",  # MEGA, Synology Drive
    r"[#~.]snapshots?/|@Recently-Snapshot/|@sharesnap/|\.zfs/snapshot/",  # snapshots keep what was deleted since
)
_PREVIEWS = (
    r"@eaDir/|SYNOPHOTO_FILM",  # Synology
    r"@__thumb/|@Transcode/|\.wdmc/",  # QNAP, WD
    r"\.[^./]*(thumb|preview)[^/]*/|\.cache/thumbnails/|\.AppleDouble/",
    r"[^/]+\.photoslibrary/(scopes/[^/]+/)?resources/|[^/]+\.lrdata/",  # Apple Photos, Lightroom
    r"[^/]+\.(photolibrary|aplibrary)/(Previews|Thumbnails)/",  # iPhoto, Aperture
    r"encoded-video/|\.photoprism/|Plex Versions/",  # Immich, PhotoPrism, Plex
    r"Adobe Premiere Pro (Video Previews|Preview Files)/|CacheClip/|ProxyMedia/",  # Premiere, Resolve
    r"[^/]+\.(fcpbundle|imovielibrary)/[^/]+/(Render Files|Transcoded Media|Analysis Files)/|__Trash/",  # Final Cut
    r"[^/]+\.(lrv|lrf)$|LRV_[\d_]+\.(insv|mp4)$|M4ROOT/SUB/",  # the small copies of GoPro, Insta360, DJI and Sony
)
_KINDS = {
    "deleted video": re.compile(rf"(?i)(^|/)({'|'.join(_DELETED)})"),
    "preview": re.compile(rf"(?i)(^|/)({'|'.join(_PREVIEWS)})"),
}
_ANY = re.compile(rf"(?i)(^|/)({'|'.join((*_DELETED, *_PREVIEWS))})")


def is_trash(path: str) -> bool:
    """Whether a path, relative to the input that found it, is that of a deleted file or a preview."""
    return bool(_ANY.search(path))


class Trash:
    """Counts the deleted videos and previews that one search leaves out."""

    def __init__(self) -> None:
        self._counts = dict.fromkeys(_KINDS, 0)
        self._examples: dict[str, str] = {}

    def add(self, path: str) -> None:
        """Count a path for which `is_trash` holds."""
        kind = next(kind for kind, pattern in _KINDS.items() if pattern.search(path))
        self._counts[kind] += 1
        self._examples[kind] = min(path, self._examples.get(kind, path))

    def report(self, place: str, say: Callable[[str], None]) -> None:
        for kind, example in sorted(self._examples.items()):
            number = self._counts[kind]
            what = f"{number} {kind}s, such as" if number > 1 else f"the {kind}"
            say(f"{place}: left out {what} {example}; to curate one anyway, name it as an input")


# ----------------------------------------------------------------------------------------------------------------------
# Files that a downloader or a copy program is still writing, or has abandoned.

_UNFINISHED = (
    r"(?i)(\.("
    r"part|partial|part-Frag\d+"  # Firefox, yt-dlp, curl wrappers, Transmission, rclone, old Edge
    r"|crdownload|crswap|opdownload|download|downloading"  # Chromium, Opera, Safari
    r"|!qB|!ut|!bt|bc!|az!"  # BitTorrent clients
    r"|filepart|dtapart|fdmdownload|xltd|td|mega|incomplete|unfinished|tmp|temp"
    r")|_\.gstmp)+$"
)
"""What is appended to the final name."""

_NAME = re.compile(
    _UNFINISHED + r"|\.temp\.\w+$"  # yt-dlp, while it joins streams
    r"|^\..+\.\w{2,4}\.[A-Za-z0-9]{6}$"  # rsync
    r"|\.\w{2,4}\.[0-9a-f]{8}$"  # the AWS CLI
    r"|^\.pending-\d+-"  # Android
    r"|^\.(azDownload|tmp|partial|fuse_hidden|nfs)[-0-9]"  # AzCopy, our own writers, files deleted while open
)
_CONTROL_FILES = (".aria2", ".st", ".lftp-pget-status", ".ytdl")
"""aria2, axel and lftp write under the final name, and keep one of these beside it until they are done."""
_ONE_STREAM = re.compile(r"(.+)\.f(?:\d+|(?:hls|dash|http)[\w-]*)(?:-\w+)?\.\w+")  # yt-dlp's, before joining


def has_unfinished_name(name: str) -> bool:
    return bool(_NAME.search(name))


def unfinished(folder: str, names: Collection[str]) -> set[str]:
    """Those of a folder's files that are not complete."""
    if folder.lower().endswith(".download") and "Info.plist" in names:  # Safari's bundle
        return set(names) - {"Info.plist"}
    found = set(filter(has_unfinished_name, names))
    controlled = (stem for stem, suffix in map(os.path.splitext, names) if suffix in _CONTROL_FILES)
    found.update(set(controlled).intersection(names))
    return found | _single_streams(names, found)


def _single_streams(names: Collection[str], partial: Collection[str]) -> set[str]:
    """`a.f137.mp4`, while another stream is being fetched or once the joined video is there."""
    streams = {name: found[1] for name in names if (found := _ONE_STREAM.fullmatch(name))}
    if not streams:
        return set()
    fetching = {found[1] for name in partial if (found := _ONE_STREAM.match(name))}
    fetching |= {name.rpartition(".temp.")[0] for name in partial}
    joined = {stem for stem, suffix in map(os.path.splitext, names) if suffix in (".mp4", ".mkv", ".webm")}
    return {name for name, stem in streams.items() if stem in fetching or stem in joined}
