"""Numbers as spreadsheets write them, with a decimal point or a decimal comma: `1,234.5`, `1.234,5`, `4,5E+03`.

Without a hint in its column, `1,234` follows the other columns. If they give none either, it is a decimal in a list
that is separated by semicolons, and text in any other. `1.234` is a decimal, except in a list with semicolons whose
other columns have decimal commas.
"""

import re
from typing import Literal

Mark = Literal[".", ","]
"""A decimal mark."""

EXACT_FLOATS = 2**53
"""From here on, neighbouring integers can be the same float64."""

INFINITE = frozenset(sign + word for sign in ("", "+", "-", "\u2212") for word in ("inf", "infinity", "\u221e"))
"""In lower case. Such a cell is a number, but is stored as null, like an infinite float of a Parquet file."""

_FULL_WIDTH = {ord(each) + 0xFEE0: each for each in "0123456789.,+-eE"}  # as Chinese and Japanese keyboards type them
_SPACES = " \xa0\u202f\u2009'\u2019"  # they group thousands with either mark


def _pattern(mark: str, other: str) -> re.Pattern[str]:
    grouped = rf"[1-9][0-9]{{0,2}}(?P<by>[{other}{_SPACES}])[0-9]{{3}}((?P=by)[0-9]{{3}}){{0,4}}"
    whole = rf"0|[1-9][0-9]{{0,17}}|{grouped}"  # 007 is an id, and so are numbers that a double would round
    fraction = r"[.][0-9]*" if mark == "." else ",[0-9]+"
    return re.compile(rf"[-+\u2212]?(({whole})({fraction})?|[{mark}][0-9]+)([eE][-+]?[0-9]{{1,3}})?")


_PATTERNS = {".": _pattern(".", ","), ",": _pattern(",", ".")}
_PLAIN = {
    ".": str.maketrans("\u2212", "-", f",{_SPACES}"),
    ",": str.maketrans("\u2212,", "-.", f".{_SPACES}"),
}


def is_large_integer(value: object) -> bool:
    """Return whether this is an integer that must not become a float."""
    return isinstance(value, int) and abs(value) >= EXACT_FLOATS


def with_ascii_digits(text: str) -> str:
    return text if text.isascii() else text.translate(_FULL_WIDTH)


def read_number(text: str, mark: Mark) -> int | float | None:
    """The number that the text is with this decimal mark, if it is one."""
    if not _PATTERNS[mark].fullmatch(text):
        return None
    plain = text.translate(_PLAIN[mark])
    return int(plain) if plain.lstrip("+-").isdecimal() else float(plain)


def number_of(text: str, mark: Mark = ".") -> int | float | None:
    """The same with either mark. `mark` decides only for a text such as `1,234`, which is a number with both."""
    text = with_ascii_digits(text)
    number = read_number(text, mark)
    return read_number(text, "," if mark == "." else ".") if number is None else number
