"""What the folders above a video say about it: a trainer's captions, and the episodes of a LeRobot dataset."""

import re
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from itertools import islice, product
from typing import Any

from curation.dataset.entries import CAPTION
from curation.fetch.location import is_web, local_path, without_query
from curation.fetch.member import member_of
from curation.lists.layout import ListedClip
from pipelines.inputs._caption_tables import CAPTION_LINES, TABLE, TEXT_TABLE, VIDEO_LINES, CaptionTable
from pipelines.inputs._lerobot import LeRobot
from pipelines.inputs._sidecars import Beside, Files, files_beside, names_beside, values_of
from pipelines.inputs._tree import Tree, in_any_case, names_in
from pipelines.inputs.found import Found, Reading

_CAPTION_FOLDERS = ("metas", "captions", "prompts")  # with a file for each video; `metas` is Cosmos'
_OF_LEROBOT = re.compile(r"(.*)/(meta(/episodes/chunk-\d+)?|data/chunk-\d+)")
_OPEN_TABLES, _KNOWN_FOLDERS = 64, 1 << 16
_THREADS = 16


def may_be_metadata(path: str) -> bool:
    """Whether a file has a name or a place that `Metadata` looks at."""
    folder, _, name = f"/{path.lower()}".rpartition("/")
    in_caption_folder = any(f"/{each}/" in f"{folder}/" for each in _CAPTION_FOLDERS) and name.endswith(
        (".txt", ".json")
    )
    return bool(_is_list(name) or in_caption_folder or _OF_LEROBOT.fullmatch(folder))


def possible_sidecars(video: str) -> list[str]:
    """Return every path at which `Metadata` may find a sidecar of a video, given by a relative path."""
    found, parts = names_beside(video), video.split("/")
    for depth in range(len(parts)):
        above, below = parts[:depth], parts[depth:]
        for name, form in product(_CAPTION_FOLDERS, (below, below[1:] or below)):
            found += names_beside("/".join([*above, name, *form]))
    return list(dict.fromkeys(found))


def _is_list(name: str) -> bool:
    return bool(TABLE.fullmatch(name) or TEXT_TABLE.fullmatch(name)) or name.lower() in VIDEO_LINES


class Metadata:
    """Videos are given by their paths in the tree. `top`: the folder that is searched; None for a single video.

    It looks into the folders from the video's up to the one above `top`, since `videos/` is often given alone.
    """

    def __init__(self, reading: Reading, tree: Tree) -> None:
        self._reading, self.tree = reading, tree
        self._used: set[str] = set()
        self._told: set[tuple[str, str]] = set()
        self._marks = lru_cache(_KNOWN_FOLDERS)(self._find_marks)
        self._names = lru_cache(_OPEN_TABLES)(lambda folder: in_any_case(tree.names(folder)))
        self._table = lru_cache(_OPEN_TABLES)(self._read_table)
        self._lerobot = lru_cache(_OPEN_TABLES)(self._read_lerobot)
        self.on_disk = lru_cache(_KNOWN_FOLDERS)(Beside.on_disk)

    def files_apart(self, video: str, top: str | None) -> dict[str, bytes | str]:
        """The sidecars of a video that lie in a folder of their own: `metas/a.txt` for `videos/a.mp4`."""
        found: dict[str, bytes | str] = {}
        for path in self._paths_apart(video, top):
            try:
                found[path] = self.tree.read(path)
            except ValueError as error:
                found[path] = str(error)
        return found

    def _paths_apart(self, video: str, top: str | None) -> list[str]:
        for folder in _folders_above(video, top):
            below = video.removeprefix(f"{folder}/")
            marks = {name.lower(): name for name in self._marks(folder)}
            for name in (marks[each] for each in _CAPTION_FOLDERS if each in marks):
                for form in dict.fromkeys((below, below.partition("/")[2] or below)):
                    if (place := f"{folder}/{name}/{form}") == video:
                        continue
                    above, _, leaf = place.rpartition("/")
                    there = self._names(above)
                    names = (there.get(each) or there.get(each.lower()) for each in names_beside(leaf))
                    if paths := [f"{above}/{each}" for each in names if each]:
                        self._used.update(paths)
                        return paths
        return []

    def described(self, source: Found, video: str, top: str | None, sidecar: dict[str, Any]) -> Found | None:
        """The source with its sidecar's values and what the folders add. None if it has to be left out."""
        if not self._reading.options.sidecars or "entries" in (source.part or ()):
            return source.having(sidecar=sidecar)
        clips = self._episodes(video, top)
        if clips is None:
            return None
        table = None if clips else self._table_of(video, top, has_caption=CAPTION in sidecar)
        columns, has_semicolons = self._reading.columns, bool(table and table.has_semicolons)
        clips = table.clips(video) if table else clips
        entries = [(clip.span, columns.values(clip.cells, clip.caption, has_semicolons)) for clip in clips]
        if any(span for span, _ in entries):
            return source.having(sidecar=sidecar, entries=entries)
        listed = entries[0][1] if entries else {}
        if table and CAPTION in listed and listed[CAPTION].split() != sidecar.get(CAPTION, listed[CAPTION]).split():
            self._tell(table.path, "differs", f"its caption of {video} differs from the sidecar's, which is used")
        return source.having(sidecar=sidecar | {name: listed[name] for name in listed if name not in sidecar})

    def has_used(self, path: str) -> bool:
        """Whether a file has described a video, or belongs to a LeRobot dataset that has."""
        of_lerobot = _OF_LEROBOT.fullmatch(path.rpartition("/")[0])
        return path in self._used or bool(of_lerobot and f"{of_lerobot[1]}/meta/info.json" in self._used)

    def _episodes(self, video: str, top: str | None) -> list[ListedClip] | None:
        """None for a file of joined episodes whose bounds are unknown, as its clips would cross them."""
        options = self._reading.options
        above_videos = [video[: found.start()] for found in re.finditer("(?=/videos/)", video) if not is_web(video)]
        for folder in dict.fromkeys((*_folders_above(video, top), *above_videos)):
            dataset = self._lerobot(folder) if "meta" in self._marks(folder) else None
            path = video.removeprefix(f"{folder}/")
            if dataset is None or not dataset.is_camera_file(path):
                continue
            if top is not None and dataset.is_depth_file(path) and not dataset.is_depth_file(top):
                self._tell(folder, "depth", f"left out depth maps such as {path}; to curate them, name their folder")
                return None
            if dataset.joins_episodes and options.span == "off":
                return []
            if dataset.joins_episodes and path not in dataset.clips:
                why = "meta/episodes does not say where its episodes start"
                self._tell(
                    folder, "unlisted", f"left out {path} and similar files: {why}; input.span=off takes whole files"
                )
                return None
            clips = dataset.clips.get(path, [])
            return [clip._replace(caption=None) for clip in clips] if options.caption == "off" else clips
        return []

    def _table_of(self, video: str, top: str | None, has_caption: bool) -> CaptionTable | None:
        """The nearest list that has a row for the video."""
        paths = (f"{folder}/{name}" for folder in _folders_above(video, top) for name in self._marks(folder))
        tables = list(filter(None, (self._table(path) for path in paths if _is_list(path.rpartition("/")[2]))))
        table = next((each for each in tables if each.clips(video)), None)
        if table is None and tables and not has_caption and len(tables[0].path) > len(top or video.rpartition("/")[0]):
            self._tell(tables[0].path, "no row", f"has no row for some videos, such as {video}")
        if table is not None:
            folder, _, name = table.path.rpartition("/")
            paired = (f"{folder}/{each}" for each in self._marks(folder) if each.lower() in CAPTION_LINES)
            self._used.update([table.path], paired if name.lower() in VIDEO_LINES else ())
        return table

    def _find_marks(self, folder: str) -> list[str]:
        """The names in a folder that matter here; `metadata.*` comes first."""
        folders = ("meta", *_CAPTION_FOLDERS)
        found = (name for name in self.tree.names(folder) if _is_list(name) or name.lower() in folders)
        return sorted(found, key=lambda name: (not name.lower().startswith("metadata."), name))

    def _read_table(self, path: str) -> CaptionTable | None:
        if path in self._reading.inputs or path in self._reading.lists:
            return None
        try:
            return CaptionTable(path, self.tree, self._reading)
        except ValueError as error:
            self._reading.say(f"a list of captions is ignored: {error}")
            return None

    def _read_lerobot(self, folder: str) -> LeRobot | None:
        try:
            dataset = LeRobot.at(self.tree, folder)
        except ValueError as error:
            self._reading.say(f"{error}; the videos of this LeRobot dataset are read without episodes and tasks")
            return None
        if dataset is not None:
            self._used.add(f"{folder}/meta/info.json")
            for error_text in dataset.errors[:1]:
                self._reading.say(f"a file of a LeRobot dataset is ignored: {error_text}")
            self._reading.say("reading a LeRobot dataset: no clip crosses an episode, and its task is the caption")
        return dataset

    def _tell(self, place: str, topic: str, sentence: str) -> None:
        """Only the first example of each topic."""
        if (place, topic) not in self._told:
            self._told.add((place, topic))
            self._reading.say(f"{place}: {sentence}")


def with_sidecars(
    sources: Iterable[Found], reading: Reading, metadata: Metadata, remote: bool = True, top: str | None = None
) -> Iterator[Found]:
    """The same sources, with what their sidecars and folders say.

    Args:
        remote: look in object stores and on web servers too.
        top: the folder whose search found them.
    """
    if not reading.options.sidecars:
        yield from sources
        return
    listed = lru_cache(_OPEN_TABLES)(lambda folder: Beside.among(names_in(folder)))

    def beside(uri: str) -> Files:
        if (path := local_path(uri)) is not None:
            return files_beside(uri, reading, metadata.on_disk(path.rpartition("/")[0]))
        is_listed = remote and without_query(uri) == uri
        return files_beside(uri, reading, listed(uri.rpartition("/")[0])) if is_listed else {}

    def path_of(source: Found) -> str | None:
        """None where the files around a source are not looked at."""
        if member_of(source.uri):
            return None
        has_query = without_query(source.uri) != source.uri
        return local_path(source.uri) or (source.uri if remote and not has_query else None)

    def files(source: Found) -> Files:
        """Those in a folder of captions, and then those beside the source."""
        member = member_of(source.uri)
        if member and member.kind == "segments":  # beside the playlist, or else beside its folder
            is_local = local_path(member.archive) is not None
            return (beside(f"{member.archive}/{member.name}") or beside(member.archive)) if is_local else {}
        if member and member.kind != "frames":
            return {}
        found, path = beside(member.archive if member else source.uri), path_of(source)
        return {**metadata.files_apart(path, top), **found} if path else found

    left = iter(sources)
    with ThreadPoolExecutor(_THREADS) as pool:
        while some := list(islice(left, 4 * _THREADS)):
            each = map if not remote or local_path(some[0].uri) else pool.map
            for source, found in zip(some, each(files, some), strict=True):
                sidecar = values_of(found, reading, metadata.tree) if found else {}
                if (path := path_of(source)) is None:
                    yield source.having(sidecar=sidecar)
                elif described := metadata.described(source, path, top, sidecar):
                    yield described


def _folders_above(video: str, top: str | None) -> Iterator[str]:
    """The nearest first. A web server is not asked for more than the input names."""
    folder = video.rpartition("/")[0]
    top = (local_path(top) or top).rstrip("/") if top else folder
    while folder.startswith(f"{top}/"):
        yield folder
        folder = folder.rpartition("/")[0]
    yield folder
    above = folder.rpartition("/")[0]
    if above and not above.endswith(":/") and not is_web(video):
        yield above
