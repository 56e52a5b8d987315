"""The caption in a cell that holds more than its text: a list of captions, or Data-Juicer's special tokens."""

import re
from collections.abc import Mapping
from typing import Any

from curation.lists.times import literal

_VIDEO_TOKEN, _END_TOKEN = "<__dj__video>", "<|__dj__eoc|>"
_TOKENS = re.compile(r"\s*(?:<\|?__dj__\w+\|?>\s*)+")
_TUPLE = re.compile(r"""\((np\.str_\()?['"]""")
_NUMPY_TEXT = re.compile(r"\bnp\.str_\(")  # as NumPy 2 prints a string
_SENTENCE = re.compile(r"[^\W\d]+,? [^\W\d]+,? [^\W\d]+|[\u3040-\u9fff]{6}")  # three words, or Chinese or Japanese
_LIKE_CAPTION = re.compile(r"(?i)caption|prompt|desc|sentence|summary|narration")  # in a column's name
_OTHER_TEXT = re.compile(r"(?i)licen[cs]e|rights|credit|attribution|author|creator|uploader|channel|path|file|url|tags")


def likely_captions(cells: Mapping[str, Any]) -> list[str]:
    """Return the columns of a row that look like captions: first by their name, then by their text."""
    texts = {name: text for name, cell in cells.items() if isinstance(text := caption_in(cell), str)}
    texts = {name: text for name, text in texts.items() if re.search(r"[^\W\d]", text) and not _OTHER_TEXT.search(name)}
    return [*filter(_LIKE_CAPTION.search, texts), *(name for name, text in texts.items() if _SENTENCE.search(text))]


def caption_in(cell: Any) -> Any:
    """Return the first of several captions, also of a list that pandas wrote as text, without special tokens."""
    if isinstance(cell, str) and (cell.lstrip().startswith("[") or _TUPLE.match(cell)):
        items = literal(_NUMPY_TEXT.sub("(", cell))
        if isinstance(items, list) and all(isinstance(each, str) for each in items):
            cell = items
    if isinstance(cell, list):
        cell = next(iter(cell), None)
    return _TOKENS.sub(" ", cell).strip() if isinstance(cell, str) and "__dj__" in cell else cell


def of_video(cell: Any, number: int, videos: int) -> Any:
    """Return the chunk of a Data-Juicer text that is about one of its row's videos. Any other cell stays whole."""
    if not isinstance(cell, str):
        return cell
    chunks = [chunk for chunk in cell.split(_END_TOKEN) for _ in range(chunk.count(_VIDEO_TOKEN))]
    if len(chunks) != videos:
        return cell
    before, *own = chunks[number].split(_VIDEO_TOKEN)
    if not before.strip() and all(map(str.strip, own)):  # each token has its own text after it
        return _VIDEO_TOKEN + own[chunks[:number].count(chunks[number]) % len(own)]
    return chunks[number]
