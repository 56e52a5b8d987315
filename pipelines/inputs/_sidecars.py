"""Files beside a video: `video.txt` is its caption, `video.json` and `video.info.json` give columns."""

import os
from collections.abc import Callable, Collection, Mapping
from typing import Any

from curation import bounded_json
from curation.fetch import web_page as _web_page
from curation.fetch.input_policy import Forbidden
from curation.fetch.location import file_system, local_path, without_query
from curation.lists.layout import caption_in, flattened, plain_name
from curation.lists.text import encoding_of, is_unicode
from pipelines.inputs.found import Reading

SIDECAR_BYTES = 16 << 20
SUFFIXES = (".info.json", ".json", ".text", ".prompt", ".prompt.txt", ".caption.txt", ".caption", ".txt")
"""Of two values for one column, the later file's counts."""
_OTHER_KEYS = ("dense_caption", "captions", "text", "txt", "prompt", "cap")  # of a caption, as in lists

Files = Mapping[str, bytes | str]
"""Sidecars by name: their content, or why it could not be read."""


def names_beside(video: str, suffixes: Collection[str] = SUFFIXES) -> list[str]:
    stems = dict.fromkeys((os.path.splitext(video)[0], video))
    return [stem + suffix for suffix in suffixes for stem in stems]


def suffixes_in(folder: str) -> Collection[str]:
    """Return the suffixes of sidecars that occur in a local folder, so that no video is probed for the others."""
    found: set[str] = set()
    try:
        with os.scandir(folder) as entries:
            for entry in entries:
                name = entry.name.lower()  # some file systems ignore case
                if name.endswith(SUFFIXES):
                    found.update(filter(name.endswith, SUFFIXES))
    except OSError, ValueError:  # its files may still be readable
        return SUFFIXES
    return [suffix for suffix in SUFFIXES if suffix in found]


def values_of(files: Files, reading: Reading, archive: str = "") -> dict[str, Any]:
    """The caption and the columns. A sidecar that cannot be used is reported, and costs no footage."""
    cells: dict[str, Any] = {}
    caption = None
    for name, data in files.items():
        try:
            text = _text(data, reading)
            if name.endswith(".json"):
                cells |= _cells(name, text)
            else:
                caption = text.strip() or caption
        except (ValueError, RecursionError) as error:
            reading.say(f"{archive}{': ' * bool(archive)}{name}: this sidecar is ignored: {error}")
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


def files_beside(
    video: str, reading: Reading, listing: Callable[[str], Collection[str]] | None, suffixes: Collection[str] = SUFFIXES
) -> Files:
    """`listing` gives the names in a remote folder; without it, only local videos have sidecars."""
    if (path := local_path(video)) is not None:
        names = [name for name in names_beside(path, suffixes) if name != path and os.path.isfile(name)]
    elif listing is not None and without_query(video) == video:
        there = listing(video.rpartition("/")[0])
        names = [name for name in names_beside(video, suffixes) if name.rpartition("/")[2] in there and name != video]
    else:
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


def names_in(folder: str) -> Collection[str]:
    try:
        fs, path = file_system(f"{folder}/")
        return {name.rpartition("/")[2] for name in fs.ls(path, detail=False)}
    except Exception:  # not every server lists its folders
        return ()


def _text(data: bytes | str, reading: Reading) -> str:
    if isinstance(data, str):
        raise ValueError(data)
    if len(data) > SIDECAR_BYTES:
        raise ValueError(f"it is larger than the limit of {SIDECAR_BYTES >> 20} MiB")
    return decoded(data, reading)


def decoded(data: bytes, reading: Reading) -> str:
    """The text of a file in any encoding. Raises ValueError."""
    encoding = encoding_of(data, reading.options.encoding)
    if not (is_unicode(encoding) or data.isascii() or reading.options.encoding):
        reading.say(f"some sidecars are not UTF-8 and were read as {encoding}; if that is wrong, set input.encoding")
    return data.decode(encoding).rstrip("\0\x1a")  # padding, and the end-of-file mark of DOS


def _cells(name: str, text: str) -> dict[str, Any]:
    data = bounded_json.loads(text)
    if not isinstance(data, dict):
        raise ValueError("it is not a JSON object")
    if name.endswith(".info.json") and ("extractor" in data or "formats" in data):
        return {key: data[key] for key in _web_page.COLUMNS if key in data}
    return flattened(data)
