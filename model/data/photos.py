"""A folder of photos, each with its caption in a `.txt` file of the same name, read as if it were one shard.

Its URL ends with a slash, which no tar's does. Its index is made from the photos' headers whenever it is opened, and
holds the captions. Nothing is written into the folder.
"""

import io
import json
import zlib
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pyarrow as pa

from curation.fetch.signature import is_animated_webp
from curation.lists.text import encoding_of
from curation.plural import plural
from curation.storage.storage import REQUESTS_AT_ONCE
from model.data.decode import CannotRead, upright_size
from model.data.input_storage import InputStorage, RetryingFile

_SUFFIXES = {"jpg", "jpeg", "jfif", "png", "webp", "avif", "bmp", "tif", "tiff", "heic", "heif"}
"""HEIC cannot be read. It is among them so that such a photo is named, with the way out."""
_HEADER_BYTES = 1 << 16  # in one request
_LONGEST_CAPTION_BYTES = 1 << 20
_NAMED = 3  # files in a note
_NOTES = b"notes"


def is_photo_folder(url: str) -> bool:
    """Return whether one of the URLs of `find_shards` is a folder of photos."""
    return url.endswith("/")


def has_photos(folder: InputStorage) -> bool:
    """Return whether a photo lies directly in this folder."""
    return any(map(_is_photo, folder.names("")))


def index_photos(url: str, schema: pa.Schema) -> pa.Table:
    """Return a row for each photo that can be read: a shard's `schema`, the name of its `file`, and its `caption`."""
    folder = InputStorage(url)
    names = sorted(name for name in folder.names("") if not name.startswith("."))
    photos = list(filter(_is_photo, names))
    caption_files = {name[: -len(".txt")]: name for name in names if name.lower().endswith(".txt")}
    with ThreadPoolExecutor(1 if folder.is_local else REQUESTS_AT_ONCE) as pool:
        found = list(pool.map(partial(_row_or_fault, folder, caption_files), photos))

    rows: dict[str, dict[str, Any]] = {}
    left_out: dict[str, list[str]] = defaultdict(list)
    for name, row in zip(photos, found, strict=True):
        if isinstance(row, CannotRead):
            left_out[str(row)].append(name)
            continue
        key = name.replace(".", "_")  # in a shard of latents, a key ends at its first dot
        while key in rows:
            key += "_"
        rows[key] = row | {"key": key}

    notes = [f"left out {_some(files, 'photo')}: {fault}" for fault, files in left_out.items()]
    if bare := [row["file"] for row in rows.values() if not row["caption"]]:
        notes.append(f"no caption for {_some(bare, 'photo')}; it belongs in a .txt file of the same name")
    if inner := [name for name in folder.folders("") if not name.startswith(".")]:
        notes.append(f"{_some(inner, 'subfolder')} not searched; name each one that has photos")
    columns = [*schema, pa.field("file", pa.string()), pa.field("caption", pa.string())]
    return pa.Table.from_pylist(list(rows.values()), pa.schema(columns, {_NOTES: json.dumps(notes)}))


def photo_notes(index: pa.Table) -> list[str]:
    """Return what a person should know of the folder that has this index, a sentence each."""
    return list(json.loads(index.schema.metadata[_NOTES]))


def _is_photo(name: str) -> bool:
    stem, _, suffix = name.rpartition(".")
    return bool(stem) and not stem.startswith(".") and suffix.lower() in _SUFFIXES


def _row_or_fault(folder: InputStorage, caption_files: dict[str, str], name: str) -> dict[str, Any] | CannotRead:
    if name.encode(errors="replace").decode() != name:
        return CannotRead("the name is not UTF-8; rename the file")
    caption_file = caption_files.get(name.rpartition(".")[0]) or caption_files.get(name)
    try:
        caption = _caption(folder, caption_file) if caption_file else ""
        width, height = _upright_size(folder.url(name))
        size = folder.size(name)
    except FileNotFoundError, IsADirectoryError:
        return CannotRead("a broken link, or no file")
    except CannotRead as error:
        return error
    # Every kind of image is read alike, so one extension of `shards.MEDIA` stands for all.
    row = {"file": name, "media": "jpg", "media_size": size, "frames": 1, "width": width, "height": height}
    row |= {"video": "", "caption": caption, "captions": ["text"] if caption else []}
    return row | {"txt_offset": 0, "txt_crc32": zlib.crc32(caption.encode())}


def _upright_size(url: str) -> tuple[int, int]:
    raw = RetryingFile(InputStorage(url))
    try:
        with io.BufferedReader(raw, _HEADER_BYTES) as file:
            if is_animated_webp(file.peek()):
                raise CannotRead("an animated WebP is a video; train on it after `clipmill curate`")
            return upright_size(file)
    except CannotRead as error:
        if raw.has_failed and error.__cause__:  # the store has failed, which must not leave out a sound photo
            raise error.__cause__ from None
        raise


def _caption(folder: InputStorage, name: str) -> str:
    """Read a caption as any editor may have saved it. Raises CannotRead."""
    if folder.size(name) > _LONGEST_CAPTION_BYTES:
        raise CannotRead("the caption's file is larger than 1 MiB")
    data = folder.read(name)
    try:
        text = data.decode(encoding_of(data))
    except UnicodeError:
        raise CannotRead("the caption is not text in a known encoding; save it as UTF-8") from None
    return " ".join(text.split())


def _some(names: list[str], what: str) -> str:
    """Count the names, and list the first ones."""
    shown = [name.encode(errors="replace").decode() for name in names[:_NAMED]]
    if len(names) > _NAMED:
        shown.append("...")
    return f"{plural(len(names), what)} ({', '.join(shown)})"
