"""Shards read by index: which bytes of which tar belong to which sample, and the numbers that choose among samples.

A shard is a WebDataset tar: `<key>.mp4 .json .txt` one after the other (`.latents` in precomputed shards, `.jpg`/`.png`
for images). Its index has one row per sample: offset, size and CRC-32 of every member, and what the trainer filters on.
`clipmill train index` writes it beside the tar (`000000.tar` -> `000000.samples.parquet`). Where there is none it is
made in memory: from the index that `clipmill export` left beside the tar (`000000.index.parquet`), or, for any other
tar, by reading it once. Reading a sample is then one range read, on a local disk or through fsspec. A folder of
photos counts as one shard (photos.py).

Every read checks the tar header in front of the member, and the CRC where the index has one: a shard that was replaced,
truncated or damaged since it was indexed is an error that names the shard, never a wrong sample. A read that
fails says nothing about the shard: it is tried again, and stays an OSError.
"""

import io
import json
import os
import re
import stat
import tarfile
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import lru_cache, partial
from typing import Any

import fsspec
import pyarrow as pa
import pyarrow.parquet as pq
from fsspec.implementations.local import LocalFileSystem

from curation.dataset.schema import CONTENT_ID
from curation.dataset.shard_summary import FACTS, facts_of_export, roles
from curation.fetch.location import escaped, expand_braces, is_glob
from curation.plural import agreeing, plural
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import DESKTOP_FILES
from curation.storage.tars import BLOCK, parse_header, strict_tar
from model.data.decode import measured_facts
from model.data.faults import is_passing, retry
from model.data.held import held_shard, list_held
from model.data.input_storage import InputStorage, RetryingFile, check_input
from model.data.photos import has_photos, index_photos, is_photo_folder, photo_notes

MEDIA = {
    "mp4": "video", "webm": "video", "mkv": "video", "mov": "video",
    "jpg": "image", "jpeg": "image", "png": "image", "webp": "image",
    "latents": "latents",
}  # fmt: skip
_MEMBER = re.compile(r"^((?:.*/|)[^.]+)[.]([^/]*)$")  # webdataset's rule: folders may have dots, and may be `./`
_COMPRESSED = {b"\x1f\x8b": "gzip", b"BZh": "bzip2", b"\xfd7zXZ": "xz", b"\x28\xb5\x2f\xfd": "zstd"}
FULL_INDEX, EXPORT_INDEX = ".samples.parquet", ".index.parquet"
_REQUESTS_AT_ONCE = 16
_SCANNED_BYTES = 16 << 20  # in one request
_LOST = "restore the shard, or move the run to the newest export with `clipmill train update`"
_in_pool: set[str] = set()  # the ids of held shards that were last found there
# Column of SCHEMA: key in a sample's json.
_FACTS = {name: name for name in ("frames", "rate_fps", "width", "height", "camera", "elevation_deg")}
_FACTS["motion"] = "motion_coarse"

SCHEMA = pa.schema(
    [
        ("key", pa.string()),
        ("media", pa.string()),  # extension of the media member
        *[(f"{m}_{f}", t) for m in ("media", "json", "txt")
          for f, t in (("offset", pa.int64()), ("size", pa.int64()), ("crc32", pa.uint32()))],
        *[field for field in FACTS if field.name not in ("key", "media", "media_size")],
        ("video", pa.string()),  # the source video; empty if the json names none, null if it was not looked for
    ]
)  # fmt: skip


class DataError(Exception):
    """The data cannot be used as asked: the message names the shard or sample and the way out."""


class ShardError(DataError):
    """A shard that is missing, truncated, or not what was indexed."""


class SampleError(DataError):
    """One sample that cannot be read."""


@dataclass(frozen=True)
class Shard:
    """One tar and its index."""

    url: str
    size: int
    table: pa.Table  # SCHEMA


def find_shards(urls: Iterable[str]) -> list[str]:
    """Tar files named by paths, folders, globs or `{000..099}`, sorted. An export stands for its train split.

    A folder that has photos and no tar is itself among them, with a slash at its end.

    Raises:
        ShardError: nothing there, or the store cannot be asked.
    """
    found: list[str] = []
    for url in (each for given in urls for each in expand_braces(given)):
        with listing(url):
            urls_found = _find(InputStorage(url))
        if not urls_found:
            raise ShardError(
                f"{url}: no shard there. Name a .tar, a folder of .tar files or a glob: what `clipmill export` writes. "
                "Or name a folder of photos"
            )
        found += urls_found
    return sorted(set(found))


@contextmanager
def listing(url: str) -> Iterator[None]:
    """Raise ShardError for what a person must mend: no credentials, no such protocol, its package missing."""
    try:
        yield
    except Exception as error:
        if is_passing(error):
            raise
        raise ShardError(f"{url}: cannot be listed: {type(error).__name__}: {error}") from error


def _find(storage: InputStorage) -> list[str]:
    fs = storage.fs
    path = os.path.abspath(storage.base) if storage.is_local else storage.base
    if held := _find_held(path if storage.is_local else storage.url()):
        return held

    def tars() -> list[str]:
        if _is_folder(fs, path):
            return _tars_in(fs, path.rstrip("/")) or _tars_in(fs, path.rstrip("/") + "/train")
        if storage.exists():
            return [path]
        return fs.glob(escaped(fs, path)) if is_glob(path) else []

    paths = [each for each in storage.request(tars) if not os.path.basename(each).startswith(DESKTOP_FILES)]
    if not paths and storage.request(partial(_is_folder, fs, path)) and has_photos(storage):
        paths = [f"{path.rstrip('/')}/"]
    return paths if storage.is_local else list(map(fs.unstrip_protocol, paths))


def _is_folder(fs: fsspec.AbstractFileSystem, path: str) -> bool:
    if not isinstance(fs, LocalFileSystem):
        return bool(fs.isdir(path))
    try:
        return stat.S_ISDIR(os.stat(path).st_mode)  # `isdir` would answer "no" to an I/O error
    except FileNotFoundError, NotADirectoryError:
        return False


def _find_held(url: str) -> list[str]:
    """Return the shards of a held version that a folder or a pattern names."""
    if url.endswith(".tar"):
        folder, _, pattern = url.rpartition("/")
        names = list_held(folder)
        return [url] if pattern in names else [f"{folder}/{name}" for name in names if fnmatchcase(name, pattern)]
    return _find_held(f"{url.rstrip('/')}/*.tar") or _find_held(f"{url.rstrip('/')}/train/*.tar")


def _tars_in(fs: fsspec.AbstractFileSystem, folder: str) -> list[str]:
    """fsspec asks for the details of every local file, which takes seconds with 100,000 shards."""
    if not _is_folder(fs, folder):
        return []
    if isinstance(fs, LocalFileSystem):
        return [f"{folder}/{name}" for name in os.listdir(folder) if name.endswith(".tar")]
    return [path for path in fs.ls(folder, detail=False) if path.endswith(".tar")]


def open_shard(url: str) -> Shard:
    """The shard with its index: read from beside it where there is one that fits, else made.

    Raises:
        ShardError: the tar is missing, truncated or not a tar, or its size is not what was indexed.
    """
    if is_photo_folder(url):
        table = index_photos(url, SCHEMA)
        if not len(table):
            raise ShardError(f"{url}: no photo can be used: {'; '.join(photo_notes(table))}")
        return Shard(url, 0, table)
    _opened.cache_clear()  # another file may have the name by now
    if held := held_shard(url):
        try:
            size, make = _export_index(url, held.read_index())
        except FileNotFoundError as error:
            raise ShardError(f"{url}: {error}; {_LOST}") from error
        return Shard(url, size, make())
    size = _size(url)
    for suffix, known in ((FULL_INDEX, _full_index), (EXPORT_INDEX, _export_index)):
        index = url.removesuffix(".tar") + suffix
        storage = InputStorage(index)
        if not storage.exists():
            continue
        data = storage.read("")
        try:
            table = pq.ParquetFile(arrow_file(data)).read(use_threads=False)
        except (pa.ArrowInvalid, OSError) as error:  # Arrow reports damaged pages as an OSError
            raise ShardError(f"{index}: not a readable index ({error}); delete it to have it made again") from error
        try:
            recorded, make = known(url, table)
        except KeyError as error:
            raise ShardError(f"{index}: {error} is missing; delete it to have it made again") from error
        if recorded != size:
            raise ShardError(
                f"{url}: {size} bytes, but {recorded} when it was indexed: it was truncated or changed since. "
                f"Restore or export the shard again, or delete {index} if the new content is meant"
            )
        return Shard(url, size, make())
    return Shard(url, size, scan_tar(url))


def _full_index(url: str, table: pa.Table) -> tuple[int, Callable[[], pa.Table]]:
    """(size of the tar, the table) of an index written by `write_index`."""
    if "video" not in table.column_names:
        table = table.append_column("video", pa.nulls(len(table)))
    return int(table.schema.metadata[b"tar_size"]), lambda: table.select(SCHEMA.names).cast(SCHEMA)


def _export_index(url: str, table: pa.Table) -> tuple[int, Callable[[], pa.Table]]:
    """The same of the index that `clipmill export` writes. Early ones lack what stages filter on: then each sample's
    json is read."""
    size = int(json.loads(table.schema.metadata[b"clipmill_shard"])["filesize"])
    members = {
        f"{kind}_{what}": table[f"{member}_{what}"]
        for kind, member in (("media", "mp4"), ("json", "json"), ("txt", "txt"))
        for what in ("offset", "size", "crc32")
        if what != "crc32" or f"{member}_crc32" in table.column_names  # exports of early versions have none
    }

    def with_json(row: dict[str, Any]) -> dict[str, Any]:
        name = f"{row['key']}.json"
        text = read_member(url, name, row["json_offset"], row["json_size"], row.get("json_crc32"))
        return row | {"media": "mp4", "captions": ["text"] if row["txt_size"] else []} | _facts(text, f"{url}: {name}")

    def make() -> pa.Table:
        if "captions" in table.column_names:
            facts = facts_of_export(table)
            columns = dict(zip(facts.column_names, facts.columns, strict=True)) | members
            if "video" in table.column_names:
                columns["video"] = table["video"]
            return pa.table([columns.get(name, pa.nulls(len(table))) for name in SCHEMA.names], schema=SCHEMA)
        with ThreadPoolExecutor(_REQUESTS_AT_ONCE) as pool:
            apply: Any = pool.map if "://" in url else map
            rows = pa.table({"key": table["clip_id"]} | members).to_pylist()
            return pa.Table.from_pylist(list(apply(with_json, rows)), schema=SCHEMA)

    return size, make


def write_index(shard: Shard) -> str:
    """Put the index beside the tar (temporary name, then rename); returns where."""
    url = shard.url.removesuffix(".tar") + FULL_INDEX
    fs, path = fsspec.core.url_to_fs(url)
    sink = io.BytesIO()
    pq.write_table(shard.table.replace_schema_metadata({"tar_size": str(shard.size)}), sink)
    fs.pipe_file(path + ".tmp", sink.getvalue())
    fs.mv(path + ".tmp", path)
    return url


def reindex(url: str) -> int:
    """Read a tar and write its full index beside it, whatever index there was; returns the number of samples."""
    if is_photo_folder(url):
        raise ShardError(f"{url}: a folder of photos needs no index; name it in `data.shards` as it is")
    shard = Shard(url, _size(url), scan_tar(url))
    write_index(shard)
    return int(shard.table.num_rows)


def scan_tar(url: str) -> pa.Table:
    """Index a tar by reading it once, front to back.

    Raises:
        ShardError: not a tar, truncated, damaged, or a sample without video.
    """
    samples: dict[str, dict[str, Any]] = {}
    try:
        with io.BufferedReader(RetryingFile(InputStorage(url)), _SCANNED_BYTES) as file, strict_tar(file) as tar:
            for member in tar:
                if not member.isfile():
                    continue
                key, extension = _key_and_extension(member.name)
                kind = "media" if extension in MEDIA else extension
                if kind not in ("media", "json", "txt"):
                    continue
                if key.encode(errors="replace").decode() != key:
                    raise ShardError(f"{url}: the name {member.name!r} is not UTF-8: rename it, and pack the tar again")
                content = tar.extractfile(member)
                data = content.read() if content is not None else b""
                row = samples.setdefault(key, {"key": key, "captions": []})
                row |= {f"{kind}_offset": member.offset_data, f"{kind}_size": member.size}
                row[f"{kind}_crc32"] = zlib.crc32(data)
                if kind == "media":
                    row["media"] = extension
                elif kind == "json":
                    row |= _facts(data, f"{url}: {member.name}")
                elif data.strip():
                    row["captions"] = row["captions"] or ["text"]
    except (tarfile.TarError, EOFError) as error:
        packed = _compression(url)
        if packed:
            raise ShardError(f"{url}: compressed with {packed}; members are read in place: decompress it") from error
        raise ShardError(f"{url}: not a whole tar file ({error}); copy, pack or export it again") from error
    bare = [key for key, row in samples.items() if "media" not in row]
    if bare:
        some = f"{plural(len(bare), 'sample')} {agreeing(len(bare), 'have')}"
        raise ShardError(f"{url}: {some} no video, image or latents, first {bare[0]}")
    if not samples:
        raise ShardError(f"{url}: an empty tar, or no member is called KEY.mp4 or the like ({', '.join(MEDIA)})")
    _opened.cache_clear()  # another file may have had the name
    return pa.Table.from_pylist([_completed(url, row) for row in samples.values()], schema=SCHEMA)


def _completed(url: str, row: dict[str, Any]) -> dict[str, Any]:
    """The row with the size and length of its media, where its json does not give them."""
    kind = MEDIA[row["media"]]
    needed = {"image": ("width", "height"), "video": ("width", "height", "frames", "rate_fps")}.get(kind, ())
    if all(row.get(name) is not None for name in needed):
        return row
    measured = measured_facts(member_of(url, row, "media"), kind)
    return row | {name: value for name, value in measured.items() if row.get(name) is None}


def _key_and_extension(name: str) -> tuple[str, str]:
    """What a member belongs to, and what it is, in small letters as webdataset has it; both empty for no sample's."""
    named = _MEMBER.match(name)
    return (named[1], named[2].lower()) if named else ("", "")


def _facts(text: bytes, where: str) -> dict[str, Any]:
    """What the trainer filters on, from a sample's json (a row of the clips table).

    Raises:
        ShardError: no JSON object, or a value of the wrong type.
    """
    try:
        meta = json.loads(text)
    except ValueError as error:
        raise ShardError(f"{where}: not JSON ({error})") from error
    if not isinstance(meta, dict):
        raise ShardError(f"{where}: a JSON object is needed, not a {type(meta).__name__}")
    facts: dict[str, Any] = {}
    for name, key in _FACTS.items():
        facts[name] = meta.get(key)
        try:
            pa.scalar(facts[name], SCHEMA.field(name).type)
        except (pa.ArrowException, ValueError, TypeError, OverflowError) as error:
            raise ShardError(f"{where}: {key} {facts[name]!r}: no {SCHEMA.field(name).type}") from error
    captions = roles([key for key, value in meta.items() if value]) or (["text"] if plain_caption(meta) else [])
    return facts | {"video": video_in(meta)} | ({"captions": captions} if captions else {})


def plain_caption(meta: Mapping[str, Any]) -> str:
    """The `caption` in a sample's json, as other tools write it; empty if there is none."""
    caption = meta.get("caption")
    return caption.strip() if isinstance(caption, str) else ""


def video_in(meta: Mapping[str, Any]) -> str:
    """The source video that a sample's json names; empty if none."""
    return str(meta.get(CONTENT_ID) or meta.get("source_id") or "")


def _compression(url: str) -> str | None:
    """What a file that is no tar was compressed with."""
    start = _read_patiently(url, 0, 8)
    return next((name for magic, name in _COMPRESSED.items() if start.startswith(magic)), None)


def folder_of(url: str) -> str:
    """The folder of a shard."""
    return url.rpartition("/")[0]


def member_of(url: str, row: Mapping[str, Any], kind: str) -> bytes:
    """The `media`, `json` or `txt` of the sample with this row in the index. Raises ShardError."""
    if is_photo_folder(url):
        return _read_photo(url, row) if kind == "media" else str(row["caption"]).encode()
    name = f"{row['key']}.{row['media'] if kind == 'media' else kind}"
    return read_member(url, name, row[f"{kind}_offset"], row[f"{kind}_size"], row[f"{kind}_crc32"])


def _read_photo(folder: str, row: Mapping[str, Any]) -> bytes:
    with suppress(FileNotFoundError):
        data = InputStorage(folder).read(row["file"])
        if len(data) == row["media_size"]:
            return data
    raise ShardError(
        f"{folder}{row['file']} was changed or deleted during the run. Restore it, or let the run take the folder as "
        "it is now with `clipmill train update`"
    )


def read_member(url: str, name: str, offset: int, size: int, crc32: int | None) -> bytes:
    """The content of a member, checked against its tar header and CRC.

    Raises:
        ShardError: the shard is missing, truncated, or holds something else there.
    """
    held = held_shard(url)
    if held is None:
        return _read_member(url, name, offset, size, crc32)
    exported, pooled = held.tars()
    if held.id in _in_pool:
        with suppress(ShardError):
            return _read_member(pooled, name, offset, size, crc32)
        _in_pool.discard(held.id)
        _opened.cache_clear()  # the export has it again, in a new file
    try:
        return _read_member(exported, name, offset, size, crc32)
    except ShardError as error:
        _in_pool.add(held.id)
        with suppress(ShardError):
            return _read_member(pooled, name, offset, size, crc32)
        raise ShardError(f"{error}, and its version has no other copy; {_LOST}") from error


def _read_member(url: str, name: str, offset: int, size: int, crc32: int | None) -> bytes:
    with suppress(ShardError):  # one short or garbled answer of a mount is no damage
        return _read_checked(url, name, offset, size, crc32)
    return _read_checked(url, name, offset, size, crc32)


def _read_checked(url: str, name: str, offset: int, size: int, crc32: int | None) -> bytes:
    try:
        data = _read_patiently(url, offset - BLOCK, size + BLOCK)
    except FileNotFoundError as error:
        raise ShardError(f"{url}: the shard is gone since it was indexed") from error
    if len(data) != size + BLOCK:
        raise ShardError(f"{url}: truncated: {name} ends at byte {offset + size}")
    if (header := parse_header(data[:BLOCK])) is None:
        raise ShardError(f"{url}: changed since it was indexed: no member starts at {offset}")
    # A name that is long or not ASCII may stand in full in an earlier header only.
    other = _key_and_extension(header.name) != _key_and_extension(name)
    if header.size != size or (other and len(name) <= 100 and name.isascii()):
        raise ShardError(
            f"{url}: changed since it was indexed: {header.name} ({header.size} bytes) lies where {name} ({size}) was"
        )
    content = data[BLOCK:]
    if crc32 is not None and zlib.crc32(content) != crc32:
        raise ShardError(f"{url}: damaged: the content of {name} is not what was indexed (CRC-32)")
    return content


def _size(url: str) -> int:
    try:
        return InputStorage(url).size("")
    except FileNotFoundError as error:
        raise ShardError(f"{url}: the shard is missing") from error


def _read_patiently(url: str, start: int, length: int) -> bytes:
    return retry(partial(_read, url, start, length), f"reading {url}")


def _read(url: str, start: int, length: int) -> bytes:
    if "://" in url:
        return InputStorage(url).read_range("", start, length)
    try:
        file = _opened(url, os.getpid())
        return os.pread(file.fileno(), length, start)
    except OSError:
        _opened.cache_clear()  # a handle may stay stale after its file server is back
        raise


@lru_cache(maxsize=64)
def _opened(url: str, process: int) -> io.FileIO:
    """Few files stay open; each process opens its own (closed by the garbage collector when pushed out)."""
    check_input(url)
    return io.FileIO(url)
