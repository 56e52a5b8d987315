"""Numbers as people write them."""

import math
import re
from typing import Any, Literal

from curation.lists.as_written import shown

# ----------------------------------------------------------------------------------------------------------------------
# Numbers as spreadsheets write them, with a decimal point or a decimal comma: `1,234.5`, `1.234,5`, `4,5E+03`.
#
# Without a hint in its column, `1,234` follows the other columns. If they give none either, it is a decimal in a list
# that is separated by semicolons, and text in any other. `1.234` is a decimal, except in a list with semicolons whose
# other columns have decimal commas.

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


# ----------------------------------------------------------------------------------------------------------------------
# Quantities in job specs carry their unit: `2 s`, `25 %`, `64 MB`. A bare number is refused, not guessed.

_QUANTITY = re.compile(r"\s*(\d+(?:\.\d+)?)\s*([A-Za-z%]+)\s*")
_SECONDS = {"ms": 0.001, "s": 1.0, "min": 60.0, "h": 3600.0}
_BYTES = {"B": 1, "kB": 10**3, "MB": 10**6, "GB": 10**9, "TB": 10**12, "KiB": 2**10, "MiB": 2**20, "GiB": 2**30}


def _parse(text: Any, units: dict[str, float] | dict[str, int], example: str) -> float:
    if isinstance(text, (int, float)) and not isinstance(text, bool):
        raise ValueError(f"{text} has no unit; write it like {example!r} (units: {', '.join(units)})")
    match = _QUANTITY.fullmatch(text) if isinstance(text, str) else None
    if match is None or match[2] not in units:
        raise ValueError(f"{shown(text)} is not a quantity; write it like {example!r} (units: {', '.join(units)})")
    value = float(match[1]) * units[match[2]]
    if not math.isfinite(value):
        raise ValueError(f"{text[:20]}... is too large for a quantity")
    return value


def seconds(text: Any) -> float:
    """`'1.5 min'` -> 90.0. Raises ValueError for anything else than a number with a unit of time."""
    return _parse(text, _SECONDS, "2 s")


def size_bytes(text: Any) -> int:
    """`'64 MB'` -> 64000000. Raises ValueError for anything else than a number with a unit of size."""
    return round(_parse(text, _BYTES, "64 MB"))


def write_seconds(value: float) -> str:
    """The shortest text that `seconds` reads as `value`."""
    for unit in ("h", "min"):
        if value and value % _SECONDS[unit] == 0:
            return f"{value / _SECONDS[unit]:g} {unit}"
    return f"{value:.12g} s"


def write_bytes(value: int) -> str:
    """The shortest text that `size_bytes` reads as `value`."""
    for unit in ("TB", "GB", "MB", "kB"):
        if value and value % _BYTES[unit] == 0:
            return f"{value // _BYTES[unit]} {unit}"
    return f"{value} B"
