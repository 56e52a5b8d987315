"""Files beside a video: `video.txt` is its caption, `video.json` and `video.info.json` give columns."""

import os
import re
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from curation import bounded_json
from curation.fetch import web_page as _web_page
from curation.fetch.input_policy import Forbidden
from curation.fetch.location import file_system, local_path, without_query
from curation.lists.layout import caption_in, flattened, plain_name
from curation.lists.text import encoding_of, is_unicode
from pipelines.inputs._tree import Tree
from pipelines.inputs.found import Reading

SIDECAR_BYTES = 16 << 20
SUFFIXES = (".info.json", ".json", ".text", ".prompt", ".prompt.txt", ".caption.txt", ".caption", ".txt")
"""Of two values for one column, the later file's counts."""
_OTHER_KEYS = ("dense_caption", "captions", "text", "txt", "prompt", "cap")  # of a caption, as in lists
_SAMPLED_FILES, _SAMPLED_BYTES = 200, 64 << 10  # of a folder's captions, for their code page
# Plain captions tell the language, but would outweigh another script. So their bytes go by the sample's Latin letters.
_PLAIN_BYTES_PER_LETTER, _MOST_PLAIN_BYTES = 10, 300

Files = Mapping[str, bytes | str]
"""Sidecars by name: their content, or why it could not be read."""


def names_beside(video: str, suffixes: Collection[str] = SUFFIXES) -> list[str]:
    stems = dict.fromkeys((os.path.splitext(video)[0], video))
    return [stem + suffix for suffix in suffixes for stem in stems]


def other_spellings(names: Iterable[str]) -> dict[str, str]:
    """Return the sidecars that have another letter case than their videos, by their names in `names_beside`."""
    sidecars, stems = [], set[str]()
    for name in names:
        if name.lower().endswith(SUFFIXES):
            sidecars.append(name)
        else:
            stems.update((os.path.splitext(name)[0], name))
    in_lower_case = {stem.lower(): stem for stem in sorted(stems)} if sidecars else {}
    found = {}
    for name in sorted(sidecars):
        for suffix in filter(name.lower().endswith, SUFFIXES):
            stem = name[: -len(suffix)]
            usual = (stem if stem in stems else in_lower_case.get(stem.lower(), stem)) + suffix
            if usual != name:
                found[usual] = name
    return {usual: found[usual] for usual in found.keys() - set(sidecars)}


class Beside(NamedTuple):
    """What a folder has of sidecars, so that no video is probed for the others.

    Attributes:
        spellings: as `other_spellings`.
        names: of all its files, where asking for one is slow.
    """

    suffixes: Collection[str] = SUFFIXES
    spellings: Mapping[str, str] = {}
    names: Collection[str] | None = None

    @classmethod
    def among(cls, names: Collection[str], *, is_local: bool = False) -> Beside:
        suffixes = [suffix for suffix in SUFFIXES if any(name.lower().endswith(suffix) for name in names)]
        return cls(suffixes, other_spellings(names) if suffixes else {}, None if is_local else names)

    @classmethod
    def on_disk(cls, folder: str) -> Beside:
        try:
            return cls.among(os.listdir(folder or "/"), is_local=True)
        except OSError, ValueError:  # its files may still be readable
            return cls()

    def of(self, video: str) -> list[str]:
        """Return the names that the sidecars of the video with this name may have."""
        names = (self.spellings.get(name, name) for name in names_beside(video, self.suffixes))
        return [name for name in names if name != video and (self.names is None or name in self.names)]


def values_of(files: Files, reading: Reading, tree: Tree | None = None) -> dict[str, Any]:
    """The caption and the columns. A sidecar that cannot be used is reported, and costs no footage.

    `tree`: in which the names of the files are paths.
    """
    cells: dict[str, Any] = {}
    caption = None
    for name, data in files.items():
        try:
            text = _text(name, data, reading, tree)
            if name.lower().endswith(".json"):
                cells |= _cells(name, text)
            else:
                caption = text.strip() or caption
        except (ValueError, RecursionError) as error:
            reading.say(f"{name}: this sidecar is ignored: {error}")
    asked = reading.options.caption
    key = next(
        (each for each in cells if plain_name(each) == ("caption" if asked == "auto" else plain_name(asked))), ""
    )
    if key:
        written = cells.pop(key)
        caption = (caption or written) if asked == "auto" else written
    if asked == "auto" and not caption and (other := _other_caption_key(cells)):
        caption = caption_in(cells.pop(other))
        reading.say(f"taking captions from {other} in JSON sidecars (see input.caption)")
    if isinstance(caption, str):
        caption = caption_in(caption)
    return reading.columns.values(cells, None if asked == "off" else caption)


def _other_caption_key(cells: Mapping[str, Any]) -> str | None:
    """Whisper's `text`, which has `segments`, is a transcript, and ComfyUI's `prompt` is a graph in JSON."""
    texts = {plain_name(key): key for key, cell in cells.items() if isinstance(caption_in(cell), str)}
    keys = (texts[name] for name in _OTHER_KEYS if name in texts and (name != "text" or "segments" not in cells))
    return next((key for key in keys if caption_in(cells[key]).strip()[:1] not in ("", "{")), None)


def files_beside(video: str, reading: Reading, beside: Beside) -> Files:
    """Read the sidecars of a video. One that is not local has none unless its folder was listed."""
    folder, _, leaf = (local_path(video) or video).rpartition("/")
    names = [f"{folder}/{name}" for name in beside.of(leaf)]
    if local_path(video) is not None:
        names = list(filter(os.path.isfile, names))
    elif beside.names is None or without_query(video) != video:
        return {}
    found: dict[str, bytes | str] = {}
    for name in (name for name in names if name not in reading.lists):
        try:
            reading.check(name)
            fs, inside = file_system(name)
            with fs.open(inside, "rb") as file:
                found[name] = file.read(SIDECAR_BYTES + 1)
        except Forbidden:
            found[name] = "it is not below the inputs that are allowed here"
        except Exception as error:  # HTTP and object stores have their own kinds
            found[name] = f"it cannot be read ({error})"
    return found


def _text(path: str, data: bytes | str, reading: Reading, tree: Tree | None) -> str:
    if isinstance(data, str):
        raise ValueError(data)
    if len(data) > SIDECAR_BYTES:
        raise ValueError(f"it is larger than the limit of {SIDECAR_BYTES >> 20} MiB")
    return decoded(path, data, reading, tree)


def decoded(path: str, data: bytes, reading: Reading, tree: Tree | None = None) -> str:
    """The text of a file in any encoding. Raises ValueError.

    One caption is too short to tell its code page. So with a `tree`, that is the one of its folder's captions together.
    """
    encoding = encoding_of(data, reading.options.encoding)
    if not (is_unicode(encoding) or data.isascii() or reading.options.encoding):
        folder = path.rpartition("/")[0]
        is_first = tree is None or folder not in reading.code_pages
        if tree is not None:
            if is_first:
                reading.code_pages[folder] = encoding_of(_sample(folder, data, tree))
            encoding = reading.code_pages[folder]
        if is_first:
            which = "it was" if tree is None else "it and others like it in its folder were"
            reading.say(f"{path} is not UTF-8; {which} read as {encoding}. If that is wrong, set input.encoding")
    return data.decode(encoding).rstrip("\0\x1a")  # padding, and the end-of-file mark of DOS


def _sample(folder: str, known: bytes, tree: Tree) -> bytes:
    """Join the captions of a folder that are in a code page, of which one is `known`."""
    coded, plain = {known}, []
    for name in sorted(name for name in tree.names(folder) if name.lower().endswith(SUFFIXES))[:_SAMPLED_FILES]:
        with suppress(ValueError):
            data = tree.read(f"{folder}/{name}")
            if len(data) > _SAMPLED_BYTES or b"\0" in data:
                continue
            if data.isascii():
                plain.append(data)
            elif data.decode(errors="ignore").encode() != data:  # not UTF-8
                coded.add(data)
    sample = b"\n".join(sorted(coded))
    letters = len(re.findall(rb"[A-Za-z]", sample))
    return sample + b"\n".join([b"", *plain])[: min(_PLAIN_BYTES_PER_LETTER * letters, _MOST_PLAIN_BYTES)]


def _cells(name: str, text: str) -> dict[str, Any]:
    data = bounded_json.loads(text)
    if not isinstance(data, dict):
        raise ValueError("it is not a JSON object")
    if name.lower().endswith(".info.json") and ("extractor" in data or "formats" in data):
        return {key: data[key] for key in _web_page.COLUMNS if key in data}
    return flattened(data)
