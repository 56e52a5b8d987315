"""Lines that name a video: in quotes, as file managers copy paths, or followed by a label, as Kinetics lists them."""

import csv
import re
from typing import NamedTuple

from curation.fetch.signature import VIDEO_SUFFIXES

_SUFFIX = rf"\.(?:{'|'.join(sorted(VIDEO_SUFFIXES))}|gif)"
_SEPARATOR = r"[\s,;|]"
MAY_BE_MORE = rf"""(?i)^(["'\x{{201c}}\x{{2018}}]|file ')|({_SUFFIX}|^https?://\S+){_SEPARATOR}"""
"""Found in every line that `split_line` changes. A regular expression for Arrow."""

_IN_QUOTES = r"""(?:"(.+?)"|(?:file )?'(.+?)'|\u201c(.+?)\u201d|\u2018(.+?)\u2019)"""  # `file`: FFmpeg's concat lists
_QUOTED = re.compile(rf"{_IN_QUOTES}(?:{_SEPARATOR}+(.*))?", re.S)
_ONLY_PATH = re.compile(rf"(?i).*{_SUFFIX}", re.S)
_LABELLED = re.compile(rf"(?i)(.+{_SUFFIX}|https?://\S+(?=\s+\d+$)){_SEPARATOR}+(.*)", re.S)
_URL_WITH_QUERY = re.compile(r"https?://\S*\?\S*")


class Line(NamedTuple):
    path: str
    label: str = ""


def split_line(line: str) -> Line:
    """A line without quotes and without a label is its path."""
    if found := _QUOTED.fullmatch(line):
        *paths, label = found.groups("")
        path = next(filter(None, paths)).replace("'\\''", "'")  # as a shell quotes an apostrophe
        return Line(path, _unquoted(label))
    if _ONLY_PATH.fullmatch(line) or _URL_WITH_QUERY.fullmatch(line):
        return Line(line)
    found = _LABELLED.fullmatch(line)
    return Line(found[1], _unquoted(found[2])) if found else Line(line)


def _unquoted(label: str) -> str:
    if len(label) > 1 and label[0] == label[-1] == '"':
        return label[1:-1].replace('""', '"')
    return label


def is_path_line(line: str) -> bool:
    """Whether the first line of a list is a video with at most a label. More cells than two need a header."""
    path = split_line(line.strip()).path
    if not (_ONLY_PATH.fullmatch(path) or "://" in path):
        return False
    separator = re.match(r"""["'\u201d\u2019]? *([,;|\t]?)""", line.partition(path)[2])
    if not (separator and separator[1]):
        return True
    cells = next(csv.reader([line.strip()], delimiter=separator[1]))
    return sum(bool(cell.strip()) for cell in cells) <= 2
