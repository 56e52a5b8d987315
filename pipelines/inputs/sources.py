"""From what a spec names as input to its sources: files, folders, globs, lists, archives; local or by URL.

Lists are read in a streaming way: they may name more sources than memory holds.
"""

import os
import pickle
import shutil
import tempfile
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import cache, partial
from itertools import chain, islice
from typing import IO, NamedTuple

import fsspec
import pyarrow as pa
import pyarrow.compute as pc
from fsspec.implementations.local import LocalFileSystem

from curation.errors import CannotDecode
from curation.fetch.archives import Archive
from curation.fetch.failures import describe_failure
from curation.fetch.identity import source_id
from curation.fetch.input_policy import Forbidden, check_allowed, enforce
from curation.fetch.location import (
    escaped,
    expand_braces,
    file_system,
    is_glob,
    is_web,
    local_path,
    local_uri,
    on_disk,
    readable,
    split_at_pattern,
    with_lower_scheme,
    without_query,
)
from curation.fetch.member import Member, archive_kind, member_of
from curation.fetch.store_urls import spellings
from curation.fetch.web_page import is_known_page
from curation.lists.files import ListError, suffix_of
from curation.lists.layout import header_names, way_out
from curation.lists.reader import NoColumn
from curation.lists.records import Records, read_records
from curation.url_secrets import PublicError
from pipelines.inputs._archived import listings, member_ids
from pipelines.inputs._caption_tables import VIDEO_LINES, paired_lines
from pipelines.inputs._files import Located, globbed, in_folder, lists_in, members, of_files, top_of
from pipelines.inputs._metadata import Metadata, with_sidecars
from pipelines.inputs._rows import Rows, embedded
from pipelines.inputs._segmented import of_playlist
from pipelines.inputs._tree import Stored, in_any_case
from pipelines.inputs.folder import _has_videos_name, has_films_name
from pipelines.inputs.found import Found, Reading, found_at, local_file, tables
from pipelines.inputs.partition import Owner
from pipelines.inputs.upload_captions import FOLDER as UPLOADS

_AT_ONCE = 1000
_PACKED = r"(?i)::|\.(zip|tar|tgz|gz|bz2|xz|m3u8|mpd)($|\?)"
_LOCAL = r"^(/|file://)"
LONG_LIST = 100_000
"""A list with more sources is not asked about each of them: that would take longer than to begin. Their sizes are then
unknown, so that copies of a source are found when they are read, not before."""


class InputError(PublicError):
    """An input that names nothing that could be a source. One line for a person."""


class SourceFile(NamedTuple):
    """A source to be. `size` is None where it is unknown (missing, in a long list, or a server that does not say)."""

    uri: str
    size: int | None


FOUND = pa.schema([("uri", pa.binary()), ("size", pa.int64())])
"""Sources as tables. Uris are UTF-8."""


def find_described(reading: Reading, exclude: str | None) -> Iterator[pa.Table]:
    """The sources that the inputs name, in their order; one that two of them name comes twice.

    The tables are as `DESCRIBED`, or as `FOUND` where the inputs say nothing about their sources.

    Args:
        exclude: a folder that is skipped when a folder is searched: the job's own output.

    Raises:
        InputError: an input that is neither there nor looks like the name of a video, or a list without the column.
    """
    enforce()
    output = absolute(exclude).rstrip("/") + "/" if exclude else None
    metadata = Metadata(reading, Stored(reading))
    for uri in (absolute(each) for given in reading.options.uris for each in expand_braces(given)):
        skip = None if output and uri in spellings(output + UPLOADS) else output
        try:
            reading.check(uri)
            for found in _expand(uri, reading, metadata, skip):
                yield _outside(found, skip) if skip else found
        except NoColumn as error:  # no header was found
            raise InputError(f"input: {error} {way_out('path' if reading.options.path else 'column')}") from None
        except (Forbidden, ListError) as error:
            raise InputError(f"input: {error}") from None


def _outside(found: pa.Table, folder: str) -> pa.Table:
    for spelling in spellings(folder):
        found = found.filter(pc.invert(pc.starts_with(found["uri"], os.fsencode(spelling))))
    return found


def find_duplicates(sources: Iterable[SourceFile], curated: Collection[str] = ()) -> dict[str, str]:
    """Sources whose content another source has too: uri -> uri of the one that is curated.

    That is the one that is curated already (its uri is in `curated`), or else the first in sorted order. Only files of
    equal size can be equal, so only those are read: 16 MiB each at most.
    """
    by_size: dict[int, list[SourceFile]] = defaultdict(list)
    for source in sorted(sources):
        if source.size:
            by_size[source.size].append(source)
    suspects = [source for group in by_size.values() if len(group) > 1 for source in group]
    with ThreadPoolExecutor(8) as pool:
        ids = list(pool.map(_read_id, suspects))
    inside = member_ids(source.uri for source in suspects)
    ids = [identity or inside.get(source.uri) for source, identity in zip(suspects, ids, strict=True)]
    first: dict[str, str] = {}
    duplicates: dict[str, str] = {}
    known = sorted(zip(suspects, ids, strict=True), key=lambda pair: (pair[0].uri not in curated, pair[0]))
    for source, identity in known:
        if identity is None:
            continue
        original = first.setdefault(identity, source.uri)
        if original != source.uri:
            duplicates[source.uri] = original
    return duplicates


def _read_id(source: SourceFile) -> str | None:
    """None when the file cannot be read; the job finds out why."""
    try:
        if member_of(source.uri):
            return None
        check_allowed(source.uri)
        fs, path = file_system(source.uri)
        with fs.open(path, "rb") as file:
            return source_id(file, source.size or 0)
    except Exception:  # HTTP, object stores and archives have their own kinds
        return None


def absolute(uri: str) -> str:
    """Local paths absolute and without `~`, as `curation.fetch.location` writes them; URLs as they are."""
    if member := member_of(uri):
        return member._replace(archive=absolute(member.archive)).uri
    path = local_path(uri)
    if path is None:
        return with_lower_scheme(uri)
    if not path.startswith("/") or "//" in path or "/." in path or path.endswith("/"):
        path = os.path.abspath(os.path.expanduser(path))  # slow, and lists are long
    return local_uri(path if path.isascii() and "\\" not in path else on_disk(path))


def is_there(uri: str) -> bool:
    """False if an input or a source is certain to be gone. Web servers are not asked."""
    return any(map(_is_there, expand_braces(uri)))


def _is_there(uri: str) -> bool:
    member = member_of(uri)
    whole = absolute(member.archive if member else uri)
    if is_web(whole):
        return True
    try:
        check_allowed(whole)
        fs, path = file_system(whole)
        return bool(fs.exists(path) or (is_glob(path) and fs.glob(escaped(fs, path))))
    except Exception:  # object stores have their own kinds
        return True


def _expand(uri: str, reading: Reading, metadata: Metadata, skip: str | None) -> Iterator[pa.Table]:
    member = member_of(uri)
    whole = member.archive if member else uri
    is_owned = cache(partial(reading.owner.owns_input, whole))
    if is_known_page(uri) or (has_films_name(without_query(uri)) and not reading.may_ask(uri)):
        yield from tables([Found(uri)] if is_owned() else [])
        return
    try:
        fs, path = file_system(whole)
    except Exception as error:  # no such protocol, its package is missing, an archive that is none
        raise InputError(f"input: {uri}: {error or type(error).__name__}") from None
    name = without_query(whole)
    is_list, pattern = bool(suffix_of(name)), is_glob(split_at_pattern(fs, without_query(path))[1])
    try:
        if pattern and not fs.exists(path):
            matches = globbed(whole)
            if not matches:
                raise InputError(f"input: {uri}: the glob matches no file")
            if member:
                owned = filter(partial(reading.owner.owns_file, top=top_of(whole)), (each.uri for each in matches))
                yield from tables(members((member._replace(archive=each) for each in owned), reading))
            elif is_list and not any(of_playlist(each.uri, reading) for each in matches):
                for each in matches:
                    reading.check(each.uri)
                    yield from _expand(each.uri, reading, metadata, skip)
            else:
                yield from tables(of_files(whole, matches, reading, metadata))
        elif member and member.kind in ("zip", "tar") and suffix_of(member.name):  # a list: its rows are divided
            yield from _inside(member, reading, metadata, reading.owner)
        elif member or (archive_kind(name) and not (isinstance(fs, LocalFileSystem) and fs.isdir(path))):
            if is_owned():
                yield from _inside(member or Member(str(archive_kind(name)), "", uri), reading, metadata, Owner(None))
        elif not _is_web_file(name) and fs.isdir(path):
            lists = [] if is_web(uri) else lists_in(fs, path, reading, skip)
            if not lists or (suffix_of(lists[0]) == "parquet" and _embedded(lists[0], reading) is not None):
                yield from tables(in_folder(fs, path, uri, reading, metadata, skip))
                return
            for listed in lists:
                reading.check(listed)
                yield from _expand(listed, reading, metadata, skip)
        elif suffix_of(name) == "parquet" and (videos := _embedded(uri, reading)) is not None:
            yield from tables(videos if is_owned() else [])
        elif stream := of_playlist(uri, reading):
            yield from tables(with_sidecars([stream] if is_owned() else [], reading, metadata))
        elif is_list:
            with fs.open(path, "rb") as file, _seekable(file, fs, path) as opened:
                yield from _listed(opened, without_query(uri), uri, reading, metadata, reading.owner)
        elif not has_films_name(name) or is_owned():  # a folder that is not there stops every partition
            found = found_at(fs, fs.info(path))
            yield from tables(with_sidecars([found] if is_owned() else [], reading, metadata, remote=not is_web(uri)))
    except InputError, ListError, Forbidden:
        raise
    except Exception as error:  # HTTP, object stores and archives have their own kinds
        if not has_films_name(name) or pattern:
            raise InputError(f"input: {uri}: {_reason(error)}") from None
        reading.note_failure(uri, error)
        yield from tables([Found(uri)] if is_owned() else [])


def _is_web_file(name: str) -> bool:
    """To ask a web server whether a URL is a folder downloads all of it."""
    return is_web(name) and (has_films_name(name) or bool(suffix_of(name)))


def _embedded(uri: str, reading: Reading) -> Iterator[Found] | None:
    try:
        return embedded(uri, reading)
    except CannotDecode:  # reading it as a list will say what is wrong
        return None


def _inside(asked: Member, reading: Reading, metadata: Metadata, owner: Owner) -> Iterator[pa.Table]:
    """The videos of one archive; where it has none, those that its lists name and `owner` owns."""
    if asked.kind in ("parquet", "frames", "segments"):
        sources = list(members([asked], reading))
        if not sources:
            raise InputError(f"input: {asked.uri}: no such videos" + " (set input.fps)" * (asked.kind == "frames"))
        yield from tables(with_sidecars(sources, reading, metadata) if asked.kind == "segments" else sources)
        return
    (listing,) = listings([asked], reading)
    names = [name for name in listing.files if listing.matches(name)]
    if listing.error and not names:
        raise InputError(f"input: {asked.uri if asked.name else asked.archive}: {listing.remarks[-1]}")
    lists = [name for name in names if suffix_of(name) and (asked.name or suffix_of(name) not in ("txt", "json"))]
    if not lists or any(map(_has_videos_name, names)):
        yield from tables(listing.videos(reading))
        return
    with closing(Archive(asked.kind, asked.archive)) as archive:
        for name in (name for name in lists if "/._" not in f"/{name}"):
            with tempfile.TemporaryFile() as copy:
                archive.copy(name, {}, copy)
                copy.seek(0)
                shown = f"{without_query(asked.archive)}/{readable(name)}"
                yield from _listed(copy, shown, asked.archive, reading, metadata, owner)


def _reason(error: Exception) -> str:
    if isinstance(error, FileNotFoundError):
        return "no such file or folder"
    if isinstance(error, PermissionError):
        return "permission denied"
    return f"cannot be read ({type(error).__name__}: {describe_failure(error)})"


def _listed(
    file: IO[bytes], name: str, uri: str, reading: Reading, metadata: Metadata, owner: Owner
) -> Iterator[pa.Table]:
    """The sources that a list names, relative to the folder of `uri`, as far as `owner` owns them."""
    folder = (local_path(uri) or without_query(uri)).rpartition("/")[0]
    rows, located = Rows(name, reading), Located(reading)
    reading.lists.add(local_path(uri) or uri)

    def batches() -> Iterator[pa.ChunkedArray | list[Found]]:
        paired = _paired(uri, reading)
        known, encoding = header_names(reading.choices), reading.options.encoding
        for records in [paired] if paired else read_records(file, name, known, reading.say, encoding):
            if (names := rows.only_names(records)) is not None:
                if not owner.owns_all:
                    names = names.filter(pa.array(map(owner.owns_row, names.to_pylist()), pa.bool_()))
                yield _absolute(names, folder)
                continue
            left = (each for each in rows.sources(records) if owner.owns_row(each.uri))
            while sources := list(islice(left, _AT_ONCE)):
                uris = _absolute(pa.chunked_array([[each.uri for each in sources]], pa.string()), folder).to_pylist()
                yield [each._replace(uri=whole.decode()) for each, whole in zip(sources, uris, strict=True)]

    def as_sources(batch: pa.ChunkedArray | list[Found]) -> list[Found]:
        return batch if isinstance(batch, list) else [Found(each.decode()) for each in batch.to_pylist()]

    found, number, held = batches(), 0, list[bytes]()
    while number <= LONG_LIST and (some := next(found, None)) is not None:
        held.append(zlib.compress(pickle.dumps(some), 1))  # as objects, so many rows of Panda-70M take gigabytes
        number += len(some)
    first = (pickle.loads(zlib.decompress(each)) for each in held)
    asks_sizes = number <= LONG_LIST
    with ThreadPoolExecutor(16) as pool:
        for some in chain(first, found):
            if not asks_sizes and not isinstance(some, list) and _need_no_lookup(some, reading):
                yield pa.table([some, pa.nulls(len(some), pa.int64())], FOUND)
                continue
            sources = located.sources(as_sources(some))
            if asks_sizes:
                sources = _with_sizes(list(sources), reading, pool)
            elif reading.options.sidecars:  # it looks at each local video anyway
                sources = map(_with_version, sources)
            yield from tables(with_sidecars(sources, reading, metadata, remote=False, top=folder))
    rows.end()


def _need_no_lookup(uris: pa.ChunkedArray, reading: Reading) -> bool:
    """Return whether these listed videos are plain files, with no sidecars to look for."""
    if reading.options.fps or pc.any(pc.match_substring_regex(uris, _PACKED)).as_py():
        return False
    return not (reading.options.sidecars and pc.any(pc.match_substring_regex(uris, _LOCAL)).as_py())


def _with_sizes(sources: list[Found], reading: Reading, pool: ThreadPoolExecutor) -> Iterator[Found]:
    files = dict.fromkeys(each.uri for each in sources if not member_of(each.uri))
    seen = dict(zip(files, pool.map(lambda uri: _stat(uri, reading), files), strict=True))
    names = cache(lambda folder: in_any_case(Stored(reading).names(folder)))
    for uri in (uri for uri in files if seen[uri].size is None and uri.startswith("/")):
        folder, _, name = uri.rpartition("/")  # a list from Windows or a Mac may have it in another letter case
        if other := names(folder).get(name) or names(folder).get(name.lower()):
            seen[uri] = _stat(local_uri(f"{folder}/{other}"), reading)
    return (seen[each.uri]._replace(part=each.part) if each.uri in seen else each for each in sources)


def _with_version(source: Found) -> Found:
    """Enough to notice a local file's change. Its size would start a search for copies among millions."""
    return source._replace(version=local_file(source.uri).version) if source.uri.startswith("/") else source


def _paired(uri: str, reading: Reading) -> Records | None:
    """The rows of a `videos.txt` with the captions beside it. None for any other list."""
    folder, _, base = (path := local_path(uri) or uri).rpartition("/")
    if base.lower() not in VIDEO_LINES or not reading.options.sidecars:
        return None
    tree = Stored(reading)
    return paired_lines(path, tree.names(folder), tree, reading)


@contextmanager
def _seekable(file: IO[bytes], fs: fsspec.AbstractFileSystem, path: str) -> Iterator[IO[bytes]]:
    """The file, or a copy: not every server lets a file be read from its middle. Parquet is too large to copy."""
    if isinstance(fs, LocalFileSystem) or suffix_of(path) == "parquet":
        yield file
        return
    with tempfile.TemporaryFile() as copy:
        shutil.copyfileobj(file, copy)
        copy.seek(0)
        yield copy


def _absolute(names: pa.ChunkedArray, folder: str) -> pa.ChunkedArray:
    """Uris, as bytes, of the names in a list in this folder."""
    url = pc.and_not(pc.match_substring(names, "://"), pc.match_substring_regex(names, "^file://|::|^[a-z]*[A-Z]"))
    odd = pc.or_(pc.match_substring_regex(names, r"//|/[.]|/$|\\|[^\x00-\x7f]"), pc.invert(pc.starts_with(names, "/")))
    if not pc.all(
        pc.or_(url, pc.invert(odd)), min_count=0
    ).as_py():  # long lists are of plain uris, for which Python is slow
        names = pa.chunked_array([[absolute(_from(folder, name)) for name in names.to_pylist()]], pa.string())
    return names.cast(pa.binary())


def _from(folder: str, name: str) -> str:
    if member := member_of(name):
        return member._replace(archive=_from(folder, member.archive)).uri
    return name if "://" in name or name.startswith(("/", "~/")) else f"{folder}/{name}"


def _stat(uri: str, reading: Reading) -> Found:
    """A listed source; one that is not there, or may not be read, stays in the list and becomes a row that says so."""
    if is_known_page(uri) or not reading.may_ask(uri):
        return Found(uri)
    try:
        reading.check(uri)
        fs, path = file_system(uri)
        return found_at(fs, fs.info(path))._replace(uri=uri)
    except Exception as error:  # HTTP, object stores and archives have their own kinds
        reading.note_failure(uri, error)
        return Found(uri)
