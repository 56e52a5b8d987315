"""The sources among files: videos with their sidecars, the members of archives, numbered frames and segments."""

import os
import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import groupby

import fsspec
from fsspec.implementations.local import LocalFileSystem

from curation.errors import CannotDecode
from curation.fetch.frame_folder import sequences
from curation.fetch.identity import combined
from curation.fetch.input_policy import Forbidden
from curation.fetch.location import escaped, file_system, is_web, local_path, local_uri, split_at_pattern
from curation.fetch.member import Member, archive_kind, member_of
from curation.fetch.signature import HEAD_BYTES, is_animated_webp
from curation.fetch.store_urls import is_below, spellings
from curation.lists.files import suffix_of
from curation.lists.layout import Video, header_names
from curation.lists.records import read_records
from curation.plural import plural
from pipelines.inputs import _segmented
from pipelines.inputs._archived import listings
from pipelines.inputs._caption_tables import has_captions
from pipelines.inputs._metadata import Metadata, may_be_metadata, with_sidecars
from pipelines.inputs._not_footage import NotFootage, has_unfinished_name, is_trash
from pipelines.inputs._rows import embedded
from pipelines.inputs._sidecars import Beside, files_beside, values_of
from pipelines.inputs._tree import Stored, names_in
from pipelines.inputs.folder import Others, _contents, _has_videos_name
from pipelines.inputs.found import Found, Reading, found_at, local_file

_LIKELY_VIDEO = 16  # numbered images, from which on the user is told about input.fps
_TABLES = (".csv", ".tsv", ".jsonl", ".xlsx")
_TABLES_OPENED = 5  # in one search, to see whether they hold captions


def globbed(pattern: str) -> list[Found]:
    fs, path = file_system(pattern)
    entries = fs.glob(escaped(fs, path), detail=True).values()
    return sorted((found_at(fs, entry) for entry in entries if entry["type"] == "file"), key=lambda each: each.uri)


def top_of(pattern: str) -> str:
    """The folder that all matches of a glob are below."""
    fs, path = file_system(pattern)
    return uri_of(fs, split_at_pattern(fs, path)[0].rstrip("/") or "/")


def of_files(pattern: str, files: Sequence[Found], reading: Reading, metadata: Metadata) -> Iterator[Found]:
    """The sources among the files that a glob matches. Whatever is not known to be something else is tried."""
    asks_for_trash = is_trash(pattern.removeprefix(top_of(pattern)))
    unwanted = NotFootage(top_of(pattern), keep_unfinished=has_unfinished_name(pattern), keep_trash=asks_for_trash)
    yield from unwanted.without_split_clips(_matched(files, reading, metadata, unwanted))
    unwanted.report(reading.say)


def _matched(files: Sequence[Found], reading: Reading, metadata: Metadata, unwanted: NotFootage) -> Iterator[Found]:
    folders: dict[str, dict[str, Found]] = defaultdict(dict)
    for each in files:
        folder, _, name = each.uri.rpartition("/")
        folders[folder][name] = each
    left_out: dict[str, set[str]] = {}
    segments = _segmented.Segments(reading)
    segmented = {folder: segments.among(folder, folders[folder]) for folder in sorted(folders, key=len)}
    for folder, matches in folders.items():
        for above in (*unwanted.down_to(folder), folder):
            if above not in left_out:
                left_out[above] = unwanted.among(above, names_in(above) or set(folders.get(above, ())))
        unwanted.count_trash(matches[name].uri for name in matches.keys() & left_out[folder] if _has_videos_name(name))
        named = {name: each for name, each in matches.items() if name not in left_out[folder]}
        whole = segmented[folder] if named else []
        named = {name: each for name, each in named.items() if each.uri not in segments}
        rest = [name for name in named if not _has_videos_name(name)]
        others: list[str] = []
        videos = [named[name] for name in named if _has_videos_name(name)]
        yield from _among(folder, [*videos, *whole], rest, reading, metadata, unwanted, others)
        unknown = [named[name] for name in others if not may_be_metadata(named[name].uri)]
        yield from with_sidecars(_owned(unknown, reading, unwanted), reading, metadata, top=unwanted.top)


def in_folder(
    fs: fsspec.AbstractFileSystem, path: str, uri: str, reading: Reading, metadata: Metadata, skip: str | None
) -> Iterator[Found]:
    """The sources in a folder and below it, and the folders that cannot be read, which become rows that say so."""
    is_local = isinstance(fs, LocalFileSystem)
    others, unwanted = Others(), NotFootage(uri_of(fs, path))
    perhaps_used: list[str] = []  # that is known once all videos are found
    segments = _segmented.Segments(reading)

    def sources() -> Iterator[Found]:
        for folder, videos, rest in _local(path, skip) if is_local else _remote(fs, path, skip, reading):
            if rest is None:
                yield from _owned([] if unwanted.is_trash(f"{folder}/") else [Found(folder)], reading, unwanted)
                continue
            left_out = unwanted.among(folder, {*rest, *(_name(each.uri) for each in videos)})
            unwanted.count_trash(each.uri for each in videos if _name(each.uri) in left_out)
            videos = [each for each in videos if _name(each.uri) not in left_out]
            left: list[str] = []
            rest = [name for name in rest if name not in left_out]
            whole = segments.among(folder, [*rest, *(_name(each.uri) for each in videos)])
            videos = [each for each in videos if each.uri not in segments]
            rest = [name for name in rest if _joined(folder, name) not in segments]
            yield from _among(folder, [*videos, *whole], rest, reading, metadata, unwanted, left)
            for file in (f"{local_path(folder) or folder}/{name}" for name in left):
                if may_be_metadata(file) or file.lower().endswith(_TABLES):
                    perhaps_used.append(file)
                else:
                    others.add(file)
            if not reading.options.fps and any(len(each) >= _LIKELY_VIDEO for each in sequences(left).values()):
                reading.say(f"{path}: has numbered images; to read them as videos, give their rate: --set input.fps=24")

    found_any, seen = False, reading.owner.seen
    for source in unwanted.without_split_clips(sources()):
        found_any = True
        yield source
    unwanted.report(reading.say)
    unused = [file for file in perhaps_used if not metadata.has_used(file) and file not in reading.inputs]
    for file in unused:
        others.add(file)
    _point_out_captions(unused, reading)
    found_any |= reading.owner.seen != seen
    if is_web(uri) and not found_any and not uri.endswith("/"):  # its links made it look like a folder
        if reading.owner.owns_input(uri):
            yield Found(uri)
    elif others:
        reading.say(f"{path}: left out {others}")


def _point_out_captions(unused: list[str], reading: Reading) -> None:
    """Tell the user of lists that a search does not read by itself, although they give captions."""
    if not reading.options.sidecars or reading.options.caption == "off":
        return
    tables = [file for file in unused if file.lower().endswith(_TABLES) and not may_be_metadata(file)]
    for file in tables[:_TABLES_OPENED]:
        if has_captions(file, Stored(reading)):
            reading.say(f"{file}: has captions, which are not used; to use them, name it as the input")


def members(archives: Iterable[Member], reading: Reading, listed: bool = False) -> Iterator[Found]:
    """The videos that match each name or glob in its archive. `listed`: see `Listing.videos`."""
    for kind, same in groupby(archives, lambda each: each.kind):
        if kind in ("zip", "tar"):
            yield from (source for listing in listings(same, reading) for source in listing.videos(reading, listed))
            continue
        for asked in same:
            reading.check(asked.archive)
            if kind == "segments":
                yield from filter(None, [_segmented.named(_joined(asked.archive, asked.name), reading)])
                continue
            inside = _frames(asked.archive, None, reading) if kind == "frames" else embedded(asked.archive, reading)
            for source in inside or ():
                name = (member_of(source.uri) or asked).name
                if name == asked.name or fnmatchcase(name, asked.name or "*"):
                    yield source


class Located:
    """Finds what the rows of a list name inside archives and folders. Each archive's directory is read once."""

    def __init__(self, reading: Reading) -> None:
        self._reading = reading
        self._inside: dict[Member, dict[str, Found]] = {}

    def sources(self, named: Iterable[Found]) -> Iterator[Found]:
        """What is not found stays, and becomes a row that says so."""
        for source in named:
            if (member := member_of(source.uri)) and member.kind == "segments":
                found = []
            elif member:
                found = list(filter(None, [self._members(member._replace(name="")).get(member.name)]))
            elif stream := _segmented.of_playlist(source.uri, self._reading):
                found = [stream]
            elif kind := archive_kind(source.uri):
                found = list(members([Member(kind, "", source.uri)], self._reading, listed=bool(source.part)))
            elif self._reading.options.fps and os.path.isdir(local_path(source.uri) or ""):
                found = list(self._members(Member("frames", "", source.uri)).values())
            else:
                found = []
            yield from [each.having(**source.part or {}) for each in found] or [source]

    def _members(self, archive: Member) -> dict[str, Found]:
        """By name; by the last part of it too, where that is unique: OpenVid's list does not have the folders."""
        if archive not in self._inside:
            by_name: dict[str, Found] = {}
            with suppress(Forbidden, CannotDecode, OSError):
                self._reading.check(archive.archive)
                is_glob = "*" in archive.archive or "[" in archive.archive
                uris = [each.uri for each in globbed(archive.archive)] if is_glob else []
                archives = (archive._replace(archive=uri) for uri in uris or [archive.archive])
                for each in members(archives, self._reading, listed=True):
                    by_name.setdefault((member_of(each.uri) or archive).name, each)
            short = defaultdict(list)
            for name, each in by_name.items():
                for form in {posixpath.basename(name), name.removeprefix("./")}:
                    short[form].append(each)
            self._inside[archive] = {name: same[0] for name, same in short.items() if len(same) == 1} | by_name
        return self._inside[archive]


def _owned(videos: list[Found], reading: Reading, search: NotFootage) -> Iterator[Found]:
    """Those of this partition."""
    for video in videos:
        if reading.owner.owns_file(_as_file(video.uri), search.top):
            yield video
        else:
            search.note_video(video.uri)


def _as_file(uri: str) -> str:
    """A segmented video goes by the path of its playlist."""
    member = member_of(uri)
    return _joined(member.archive, member.name) if member else uri


def _among(
    folder: str,
    videos: list[Found],
    rest: list[str],
    reading: Reading,
    metadata: Metadata,
    search: NotFootage,
    left: list[str],
) -> Iterator[Found]:
    """The sources of one folder, given its videos and the names of its other files. `left` takes the unused names."""

    def owns(name: str) -> bool:
        return reading.owner.owns_file(_joined(folder, name), search.top)

    yield from with_sidecars(list(_owned(videos, reading, search)), reading, metadata, top=search.top)
    used = set[str]()
    if reading.options.sidecars:
        names = [_name(_as_file(video.uri)) for video in videos]
        beside = Beside.among({*names, *rest})
        used.update(name for video in names for name in beside.of(video))
    if reading.options.fps:
        numbered = {pattern: [name for _, name in frames] for pattern, frames in sequences(rest).items()}
        yield from _frames(folder, [name for pattern in filter(owns, numbered) for name in numbered[pattern]], reading)
        used.update(*numbered.values())
    archives = {name: kind for name in rest if (kind := archive_kind(name)) and not name.startswith("._")}
    yield from members((Member(archives[name], "", _joined(folder, name)) for name in filter(owns, archives)), reading)
    for name in (name for name in rest if name.lower().endswith(".parquet")):
        if not owns(name):
            used.add(name)
            continue
        try:
            reading.check(_joined(folder, name))
            inside = embedded(_joined(folder, name), reading)
        except CannotDecode, Forbidden:
            continue
        if inside is not None:
            used.add(name)
            yield from inside
    left += [name for name in rest if name not in used and name not in archives]


def _frames(folder: str, names: list[str] | None, reading: Reading) -> Iterator[Found]:
    """`names`: of the files that count; None for all. A folder's sidecars lie beside it."""
    if not reading.options.fps or names == []:
        return
    fs, path = file_system(folder)
    entries = {os.path.basename(each["name"]): each for each in fs.ls(path, detail=True)}
    numbered = sequences(entries if names is None else names)
    sidecar = {}
    if numbered and reading.options.sidecars:
        beside = Beside() if local_path(folder) else Beside.among(names_in(folder.rpartition("/")[0]))
        sidecar = values_of(files_beside(folder, reading, beside), reading, Stored(reading))
    for pattern, frames in numbered.items():
        files = [found_at(fs, entries[name]) for _, name in frames]
        sizes = [each.size for each in files if each.size is not None]
        size = sum(sizes) if len(sizes) == len(files) else None
        part = {"place": {"fps": reading.options.fps}}
        version = combined(*(each.version for each in files))
        yield Found(Member("frames", pattern, folder).uri, size, part, version).having(sidecar=sidecar)


def _local(path: str, skip: str | None) -> Iterator[tuple[str, list[Found], list[str] | None]]:
    for folder, videos, rest in _contents(path, None if skip is None else local_path(skip)):
        paths = [os.path.join(folder, name) for name in videos]
        yield local_uri(folder), list(map(local_file, paths)), rest


def _remote(
    fs: fsspec.AbstractFileSystem, path: str, skip: str | None, reading: Reading
) -> Iterator[tuple[str, list[Found], list[str] | None]]:
    folders: dict[str, tuple[list[Found], list[str]]] = defaultdict(lambda: ([], []))
    skipped = tuple(spellings(skip)) if skip else ()
    entries = fs.find(path, detail=True)
    # With a frame rate, WebP files are frames, and too many to look into.
    webps = [] if reading.options.fps else [name for name in entries if name.lower().endswith(".webp")]
    heads = fs.cat_ranges(webps, [0] * len(webps), [HEAD_BYTES] * len(webps)) if webps else []
    animated = {
        name for name, head in zip(webps, heads, strict=True) if isinstance(head, bytes) and is_animated_webp(head)
    }
    for entry in entries.values():
        source = found_at(fs, entry)
        if not source.uri.startswith(skipped):
            folder, _, name = source.uri.rpartition("/")
            videos, rest = folders[folder]
            videos.append(source) if _has_videos_name(name) or entry["name"] in animated else rest.append(name)
    return ((folder, *folders[folder]) for folder in sorted(folders))


def uri_of(fs: fsspec.AbstractFileSystem, path: str) -> str:
    return local_uri(path) if isinstance(fs, LocalFileSystem) else str(fs.unstrip_protocol(path))


def _name(uri: str) -> str:
    return (local_path(uri) or uri).rpartition("/")[2]


def _joined(folder: str, name: str) -> str:
    path = local_path(folder)
    return f"{folder}/{name}" if path is None else local_uri(os.path.join(path, name))


# ----------------------------------------------------------------------------------------------------------------------
# A folder that holds one list in many files, as Spark, DuckDB and `datasets` write it.

_NOT_DATA = (".", "_")  # _SUCCESS, checksums, and the folder of a writer that has not finished
_ABOUT = re.compile(r"(?i).*\.(md|py|ya?ml|cff|pdf)|(licen[cs]e|readme|notice)(\.txt)?")  # beside a published list


def lists_in(fs: fsspec.AbstractFileSystem, path: str, reading: Reading, skip: str | None) -> list[str]:
    """Return the files of the list, or nothing for a folder with any other content. `skip`: the job's output."""
    by_suffix = defaultdict(list)
    for folder, folders, names in fs.walk(path):
        if skip and is_below(uri_of(fs, folder), skip):
            folders.clear()
            continue
        folders[:] = [name for name in folders if not name.startswith(_NOT_DATA)]
        for name in names:
            if name and not name.startswith(_NOT_DATA) and not _ABOUT.fullmatch(name):
                if suffix_of(name) in ("", "m3u", "m3u8"):
                    return []
                by_suffix[suffix_of(name)].append(uri_of(fs, f"{folder}/{name}"))
    kinds = sorted(map(sorted, by_suffix.values()), key=len, reverse=True)
    found = next((files for files in kinds if _names_videos(files[0], reading)), [])
    if found and (others := [file for files in kinds if files is not found for file in files]):
        reading.say(
            f"{path}: read as a list in {plural(len(found), 'file')}, without {len(others)} others such as {others[0]}"
        )
    return found


def _names_videos(uri: str, reading: Reading) -> bool:
    reading.check(uri)
    fs, path = file_system(uri)
    with suppress(ValueError, OSError), fs.open(path, "rb") as file:
        for records in read_records(file, uri, header_names(reading.choices), lambda _: None, reading.options.encoding):
            return bool(Video.of(records.header, reading.choices))
    return False
