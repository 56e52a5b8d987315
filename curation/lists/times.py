"""Which columns of a list hold times, by the names that people and programs give them."""

import ast
import datetime
import math
import re
import unicodedata
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import chain, combinations, product
from typing import Any, NamedTuple

from curation import bounded_json
from curation.fetch.member import TIMECODE
from curation.lists.numbers import number_of

_ENDS_OF = {
    "start": "end stop finish",
    "starting": "ending",
    "begin": "end finish",
    "beg": "end",
    "beginning": "end ending",
    "from": "to until till",
    "in": "out",
    "onset": "offset",
    "first": "last",
    "t0": "t1",
    "t1": "t2",
    "anfang": "ende",
    "beginn": "ende",
    "von": "bis",
    "debut": "fin",
    "inicio": "fin fim final",
    "inizio": "fine",
    "начало": "конец",
    "시작": "종료 끝",
    "开始": "结束",
    "開始": "終了 結束",
}
"""For each word that names a start, those that name its end."""
_PAIRS = {("start", "ende"), *((start, end) for start, ends in _ENDS_OF.items() for end in ends.split())}
_SHORT_PAIRS = {("st", "et"), ("st", "ed"), ("ss", "to"), ("tmin", "tmax"), ("sframe", "eframe"), ("s", "e")}
"""These may mean anything, so they are only pointed out."""
_DURATIONS = ("duration", "dur")
_LENGTHS = (*_DURATIONS, "length", "len")  # a length may count frames, so it is only pointed out
_WORDS = sorted({*(word for pair in _PAIRS for word in pair), *_DURATIONS}, key=lambda word: (-len(word), word))

_MOST_PAIRED = 64  # columns that look like times; each is tried with each other one
FRAMES = "frames"
SECONDS_PER = {"s": 1.0, "ms": 1e-3, "us": 1e-6, "ns": 1e-9, "min": 60.0}
_UNITS = {
    "s": "seconds?|secs?|s",
    "ms": "milliseconds?|millis|msecs?|ms",
    "us": "microseconds?|micros|usecs?|us|μs",
    "ns": "nanoseconds?|ns",
    "min": "minutes?|mins?",
    FRAMES: "frames?(?:index|idx|number|num|no|id)?",
}
_UNIT = "|".join(_UNITS.values())
_TIME = "timestamp|timecode|time|ts|tc|t|point|position|pos|offset|at|h{0,2}mmss(?:ff|m{3}|ms)?|hms|zeit|时间|時間"
_NAME = re.compile(
    "(?P<subject>clip|segment|seg|scene|shot|span|cut|trim|mark|video|vid|source|src|)"
    f"(?:{_TIME}|(?P<before>frame|sec|ms))??(?P<word>{'|'.join(_WORDS)})(?:{_TIME}){{0,2}}(?:(?:in)?(?P<unit>{_UNIT}))?"
)
_ABOUT_TIME = re.compile(r"time|zeit|(^| )(t|ts|tc|s|sec|secs|seconds?|ms)( |\d|$)")
_RANGE = re.compile(r"\s*(?:-->|[-\u2013\u2014~]|\bto\b)\s*")
_PART_OF_VIDEO = re.compile("cut|frame|span|seg|clip|trim|shot|scene|bound|start|moment")
_RATES = ("fps", "framerate")


class _Name(NamedTuple):
    """The parts of a column's name, such as `clip`, `start` and `ms`."""

    subject: str
    word: str
    unit: str


@lru_cache(4096)
def _words(column: str) -> str:
    """`Début_Time (s)` and `debutTime s` -> `debut time s`."""
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", column)
    unaccented = re.sub(r"[\u0300-\u036f]", "", unicodedata.normalize("NFKD", spaced))
    return re.sub(r"[\W_]+", " ", unaccented.casefold()).strip()


@lru_cache(4096)
def _parsed(column: str) -> _Name | None:
    found = _NAME.fullmatch(_words(column).replace(" ", ""))
    if found is None:
        return None
    written = found["unit"] or found["before"] or "s"
    return _Name(found["subject"], found["word"], _unit_named(written) or "s")


def _unit_named(word: str) -> str | None:
    return next((unit for unit, pattern in _UNITS.items() if re.fullmatch(pattern, word)), None)


@lru_cache(4096)
def unit_of(column: str) -> str:
    """`FRAMES` or a key of `SECONDS_PER`."""
    if name := _parsed(column.rpartition(".")[2]):
        return name.unit
    *before, last = _words(column).split(" ")
    unit = _unit_named(last) or (FRAMES if {"frame", "frames"}.intersection(before[-1:]) else None)
    return unit if unit and unit != "min" else "s"  # `t_min` is a minimum


@lru_cache(4096)
def is_duration(column: str) -> bool:
    return "duration" in column.casefold() or "dur" in _words(column).split()


def span_columns(columns: Sequence[str], above: str = "") -> list[list[str]]:
    """The columns whose names are a start and its end or duration, the most exact first.

    `above`: the prefix of nested values.
    """
    names = {each: name for each in columns if each.startswith(above) and (name := _parsed(each.removeprefix(above)))}
    found = []
    for (first, start), (second, end) in product(list(names.items())[:_MOST_PAIRED], repeat=2):
        is_length = end.word in _DURATIONS and start.word in ("start", "begin", "onset", "offset")
        is_pair = is_length or (start.word, end.word) in _PAIRS
        in_frames = start.unit == FRAMES
        if start.word == "first" and not in_frames:
            continue
        if is_pair and start.subject == end.subject and in_frames == (end.unit == FRAMES):
            rank = is_length, in_frames, start.unit != end.unit
            found.append((rank, [first, second]))
    return [pair for _, pair in sorted(found, key=lambda each: each[0])]


@lru_cache(64)
def rate_column(columns: tuple[str, ...]) -> str | None:
    """The column of the frame rate at which frame numbers and timecodes count."""
    return next((each for each in columns if _words(each).replace(" ", "") in _RATES), None)


def range_in(cell: Any) -> list[str] | None:
    """The two times of a text such as `0:04-0:07`, of which one may be empty."""
    times = _RANGE.split(cell.strip()) if isinstance(cell, str) else []
    return times if len(times) == 2 and all(is_time(each) for each in times if each) else None


def frames_in(column: str, cell: Any) -> list[str] | None:
    """The two frame numbers of a text such as `30:75` in a column of frames."""
    is_slice = isinstance(cell, str) and unit_of(column) == FRAMES and re.fullmatch(r"\d+:\d+", cell)
    return cell.split(":") if is_slice else None


def _may_be_span(column: str, first: Any, second: Any) -> bool:
    words = _words(column)
    if re.search("time|range|interval|window|sec", words):
        return True
    return bool(_PART_OF_VIDEO.search(words)) and not re.search("size|shape|res|dim", words) and _ascend(first, second)


def likely_spans(cells: Mapping[str, Any], used: Sequence[str]) -> Iterator[tuple[str, ...]]:
    """The columns of a row that look like a time span: pairs, and single ones that hold a start and an end.

    Not those that repeat the span of the columns `used` in another unit, as PySceneDetect's do."""
    times = [name for name, cell in cells.items() if is_time(cell) and (_is_clock(cell) or _may_be_time(name))]
    bounds = {name[:2] for name in map(_parsed, used) if name}
    times = [name for name in times if (_parsed(name) or ())[:2] not in bounds]
    for pair in combinations(times[:_MOST_PAIRED], 2):
        first, second = (cells[name] for name in pair)
        are_clocks = _is_clock(first) and _is_clock(second)
        are_named_times = all(_ABOUT_TIME.search(_words(name)) for name in pair) and _ascend(first, second)
        if _are_opposites(*pair[::-1]):
            yield pair[::-1]
        elif _are_opposites(*pair) or are_clocks or are_named_times:
            yield pair
    for name, cell in cells.items():
        both = range_in(cell) or frames_in(name, cell) or literal(cell)
        if isinstance(both, list) and both and isinstance(both[0], list):
            both = both[0]
        is_span = isinstance(both, list) and len(both) == 2 and all(map(is_time, both))
        if is_span and (_is_clock(both[0]) or _may_be_span(name, *both)):
            yield (name,)


@lru_cache(4096)
def _may_be_time(column: str) -> bool:
    words = _words(column)
    known = {*_WORDS, *_LENGTHS, *chain(*_SHORT_PAIRS)}
    return bool(_ABOUT_TIME.search(words)) or not known.isdisjoint(words.split())


def _are_opposites(first: str, second: str) -> bool:
    """As `action_start` and `action_end` are, or `start` and `length`."""
    starts, ends = set(_words(first).split()), set(_words(second).split())
    if starts & {"start", "begin"} and not ends.isdisjoint(_LENGTHS):
        return True
    return not (_PAIRS | _SHORT_PAIRS).isdisjoint(product(starts, ends))


def _is_clock(cell: Any) -> bool:
    return bool(re.search(r":\d\d", str(cell)))


def _ascend(first: Any, second: Any) -> bool:
    try:
        return seconds(first) < seconds(second)
    except ValueError:
        return False


# ----------------------------------------------------------------------------------------------------------------------
# Times, and lists inside cells, as published lists write them.

_CLOCK = re.compile(r"(?:(?:(\d+):)?(\d+):)?(\d+(?:[.,]\d*)?|\.\d+)\s*s?")
_ISO_8601 = re.compile(r"PT(?=\d)(?:(\d+)H)?(?:(\d+)M)?(?:(\d+(?:\.\d+)?)S)?")
_MILLISECONDS_AFTER_COLON = re.compile(r"(\d+:\d\d:\d\d):(\d{3})")
_WITH_UNITS = re.compile(r"(?=\d)(?:(\d+) ?h ?)?(?:(\d+) ?m(?:in)? ?)?(?:(\d+(?:[.,]\d+)?) ?(?:s|secs?|seconds?))?")
_ITEM = r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|\d+(?:\.\d*)?"""
_NUMPY_ARRAY = re.compile(rf"\[\s*(?:{_ITEM})(?:\s+(?:{_ITEM}))+\s*\]")


def is_empty(cell: Any) -> bool:
    return cell is None or cell != cell or (isinstance(cell, str) and not cell.strip())


def seconds(cell: Any) -> float:
    """Of a number, `[[H:]MM:]SS[.mmm]`, `1m30s` or an ISO 8601 duration. Raises ValueError."""
    if isinstance(cell, datetime.timedelta):
        cell = cell.total_seconds()
    if type(cell) in (int, float) and 0 <= cell < math.inf:
        return float(cell)
    text = str(cell).strip()
    clock = text.removeprefix("0 days ")  # pandas
    if found := _MILLISECONDS_AFTER_COLON.fullmatch(clock):
        clock = f"{found[1]}.{found[2]}"
    if not (found := _CLOCK.fullmatch(clock) or _ISO_8601.fullmatch(text) or _WITH_UNITS.fullmatch(text)):
        if (number := number_of(text)) is not None and 0 <= number < math.inf:
            return round(float(number), 9)
        raise ValueError(f"{text[:40]!r} is not a time (seconds, H:MM:SS.mmm or H:MM:SS:FF)")
    hours, minutes, rest = found.groups("0")
    return round(3600 * int(hours) + 60 * int(minutes) + float(rest.replace(",", ".")), 9)


def timecode(cell: Any) -> str | None:
    """The cell, if it is `H:MM:SS:FF`."""
    return cell.strip() if isinstance(cell, str) and TIMECODE.fullmatch(cell.strip()) else None


def is_time(cell: Any) -> bool:
    """Whether a cell could be a time in a video, in any unit."""
    try:
        return bool(timecode(cell)) or seconds(cell) >= 0
    except ValueError:
        return False


def frame_number(cell: Any) -> float:
    """`1,500` and `1.500` are frame 1500. Raises ValueError."""
    if isinstance(cell, str) and re.fullmatch(r"[1-9]\d{0,2}(,\d{3}|\.(?!000)\d{3})", cell.strip()):
        return float(re.sub(r"\D", "", cell))
    return seconds(cell)


def milliseconds(cell: Any) -> float:
    """Raises ValueError."""
    if isinstance(cell, str) and re.fullmatch(r"[1-9]\d{0,2},\d{3}", cell.strip()):
        raise ValueError(f"{cell!r} ms could be two times; leave thousands separators out, or use a decimal point")
    return seconds(cell)


def literal(cell: Any) -> Any:
    """The list or mapping that a cell writes in JSON or Python; any other cell as it is. Nothing is executed."""
    if not isinstance(cell, str) or not cell.lstrip().startswith(("[", "(", "{")):
        return cell
    if _NUMPY_ARRAY.fullmatch(cell):  # Python would read ['a' 'b'] as ['ab']
        cell = f"[{', '.join(re.findall(_ITEM, cell))}]"
    with suppress(ValueError, RecursionError):  # JSON's parser is thirty times as fast
        return bounded_json.loads(cell if '"' in cell or "\\" in cell else cell.replace("'", '"'))
    with suppress(ValueError, SyntaxError, TypeError, RecursionError, MemoryError):
        value = ast.literal_eval(cell.strip())
        return list(value) if isinstance(value, tuple) else value
    return cell
