"""The lists in which trainers keep the captions of a folder's videos.

`metadata.csv` and its like: Hugging Face's `VideoFolder`, finetrainers, DiffSynth-Studio, musubi-tuner.
`dataset.json`: LTX's trainer. `videos.txt` beside `prompts.txt`, line by line: CogVideoX and finetrainers.
`videos2caption.json`, with the column `cap`: FastVideo. `captions.json`, with a list for each name: diffusion-pipe.
"""

import io
import os
import posixpath
import re
import unicodedata
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import suppress

from curation import bounded_json
from curation.fetch.location import local_path
from curation.fetch.signature import VIDEO_SUFFIXES
from curation.lists.files import ListError, suffix_of
from curation.lists.layout import Choices, Layout, ListedClip, Video, header_names
from curation.lists.records import Records, read_records, split_line, unquoted
from curation.lists.text import encoding_of
from curation.plural import plural
from pipelines.inputs._rows import Rows
from pipelines.inputs._sidecars import decoded
from pipelines.inputs._tree import Tree
from pipelines.inputs.found import Reading

_STEM = r"(?i)(metadata([_-]\w+)?|dataset(-\d+)?|(videos2)?captions?|prompts?)"
TABLE = re.compile(rf"{_STEM}\.(csv|tsv|jsonl?|parquet|xlsx)")
TEXT_TABLE = re.compile(rf"{_STEM}\.txt")
"""Such a file is a table only if its content says so."""
VIDEO_LINES = ("videos.txt", "video.txt")
CAPTION_LINES = ("prompts.txt", "prompt.txt", "captions.txt", "caption.txt")
_NAMED_LINE = re.compile(rf'(?i)"?(?P<video>[^\t]+?\.(?:{"|".join(VIDEO_SUFFIXES)}))"? *[\t,;|:] *(?P<caption>.*)')


class CaptionTable:
    """What one such list says about each video.

    Attributes:
        has_semicolons: whether these separate its cells, which speaks for decimal commas.
        by_key: the clips of its rows, by the `key` of their video.
    """

    def __init__(self, path: str, tree: Tree, reading: Reading) -> None:
        """Raises ValueError, which names the list."""
        self.path, self._folder, self._tree = path, path.rpartition("/")[0], tree
        self.has_semicolons = False
        self.by_key: dict[str, list[ListedClip]] = defaultdict(list)
        rows = Rows(path, reading)
        for records in records_of(path, tree, reading):
            self.has_semicolons = records.separator == ";"
            for name, line, row in rows.named(records):
                if row.get("input_audio") == name:  # DiffSynth-Studio names the video again for its audio
                    del row["input_audio"]
                if "cap" in row and "caption" not in row and reading.options.caption == "auto":
                    row["caption"] = row.pop("cap")
                self.by_key[self.key(name)] += rows.clips(line, row)
        rows.end()
        self._by_name: dict[str, list[str]] = defaultdict(list)
        for key in self.by_key:
            self._by_name[posixpath.basename(key).lower()].append(key)

    def __bool__(self) -> bool:
        return bool(self.by_key)

    def clips(self, video: str) -> list[ListedClip]:
        """Return those of the video's rows."""
        key = self.key_of(video)
        return [] if key is None else self.by_key[key]

    def key(self, name: str) -> str:
        """Return the one spelling of a name that a row gives."""
        return _plain(name).removeprefix(f"{_plain(self._folder)}/")

    def key_of(self, video: str) -> str | None:
        """Return the key with the video's path, or else the only one that names it in part."""
        path = _plain(video.removeprefix(f"{self._folder}/"))
        for form in (path, posixpath.splitext(path)[0]):
            keys = [form] if form in self.by_key else self._in_part(form)
            if len(keys) == 1:
                return keys[0]
        return None

    def _in_part(self, path: str) -> list[str]:
        """Rows in another letter case, without the video's folder, or with the one that it had on another machine."""
        path, keys = path.lower(), []
        for key in self._by_name.get(posixpath.basename(path), ()):
            if f"/{path}".endswith(f"/{key.lower()}") or (_is_absolute(key) and key.lower().endswith(f"/{path}")):
                keys.append(key)
        return [key for key in keys if not self._is_there(key)]

    def _is_there(self, key: str) -> bool:
        """Whether a row names another file."""
        path = key if _is_absolute(key) else f"{self._folder}/{key}"
        if local_path(path) is not None:
            return os.path.lexists(path)
        return not _is_absolute(key) and posixpath.basename(path) in self._tree.names(posixpath.dirname(path))


def _plain(path: str) -> str:
    path = unicodedata.normalize("NFC", path.replace("\\", "/"))
    return path if "://" in path else posixpath.normpath(path)


def _is_absolute(path: str) -> bool:
    return bool(re.match(r"/|\w+:/", path))


def records_of(path: str, tree: Tree, reading: Reading) -> Iterator[Records]:
    folder, _, name = path.rpartition("/")
    if name.lower() in VIDEO_LINES:
        yield from filter(None, [paired_lines(path, tree.names(folder), tree, reading)])
        return
    try:
        data = tree.read(path)
    except ValueError as error:
        raise ListError(f"{path}: {error}") from None
    if suffix_of(name) == "txt":
        if lines := _named_lines(path, data, reading):
            yield lines
        if lines or not has_captions(path, tree):
            return
    if suffix_of(name) == "json" and (mapping := _mapping(data)) is not None:
        is_of_captions = name.lower().startswith(("caption", "prompt"))  # else it may be a trainer's configuration
        texts = {key: _caption_in(value) for key, value in mapping.items() if is_of_captions or isinstance(value, dict)}
        if captions := {key: text for key, text in texts.items() if text is not None}:
            yield _captioned(list(captions), list(captions.values()), reading)
        return
    yield from read_records(
        io.BytesIO(data), path, header_names(reading.choices), reading.say, reading.options.encoding
    )


def _named_lines(path: str, data: bytes, reading: Reading) -> Records | None:
    """The rows of a text without a header, in which each line is a video's name and then its caption."""
    try:
        text = data.decode(encoding_of(data, reading.options.encoding))
    except UnicodeError:
        return None
    lines = [_NAMED_LINE.fullmatch(line.strip()) for line in re.split(r"[\r\n]+", text) if line.strip()]
    found = [line for line in lines if line]
    if not found or len(found) < len(lines):
        return None
    decoded(path, data, reading)  # names a guessed code page
    return _captioned([line["video"] for line in found], [unquoted(line["caption"]) for line in found], reading)


def _caption_in(value: object) -> str | None:
    """Of a value in a mapping by names: a text, the first of several, or a record's `caption` as in sd-scripts."""
    if isinstance(value, dict):
        value = value.get("caption")
    if isinstance(value, list):
        value = next(iter(value), None)
    return value if isinstance(value, str) else None


def _mapping(data: bytes) -> dict[str, object] | None:
    """The JSON object of a file, unless that is the only row of a list."""
    with suppress(ValueError, RecursionError):
        if isinstance(whole := bounded_json.loads(data), dict) and not Video.is_in(list(whole)):
            return whole
    return None


def _captioned(videos: list[str], captions: list[str], reading: Reading) -> Records:
    caption = reading.options.caption if reading.options.caption not in ("auto", "off") else "caption"
    return Records((header_names(reading.choices)[0], caption), range(1, len(videos) + 1), [videos, captions])


def paired_lines(path: str, beside: Collection[str], tree: Tree, reading: Reading) -> Records | None:
    """The lines of a `videos.txt` with those of the captions beside it. None without these, or if they do not match."""
    there = {each.lower(): each for each in beside}
    name = next((there[each] for each in CAPTION_LINES if each in there), None)
    if name is None or reading.options.caption == "off":
        return None
    other = f"{path.rpartition('/')[0]}/{name}"
    try:
        videos, captions = (
            re.split(r"\r\n|\r|\n", decoded(each, tree.read(each), reading).rstrip()) for each in (path, other)
        )
    except ValueError as error:
        reading.say(f"{other}: its captions are not used: {error}")
        return None
    if len(videos) != len(captions) or any(
        text.strip() and not video.strip() for video, text in zip(videos, captions, strict=True)
    ):
        videos, captions = (list(filter(str.strip, lines)) for lines in (videos, captions))
    if len(videos) != len(captions):
        reading.say(
            f"{other}: its captions are not used: it has {plural(len(captions), 'line')} for "
            f"{plural(len(videos), 'video')}"
        )
        return None
    return _captioned([split_line(video.strip()).path for video in videos], captions, reading)


def has_captions(path: str, tree: Tree) -> bool:
    """Whether a file is a list whose first row gives a video a caption."""
    with suppress(ValueError):
        for records in read_records(io.BytesIO(tree.read(path)), path, header_names(Choices()), lambda _: None):
            for _, row in records.rows():
                return Video.is_in(records.header) and any(clip.caption for clip in Layout(Choices()).clips(row))
    return False
