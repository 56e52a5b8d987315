"""Lists that people write: of films, captions, prompts. One reader for what spreadsheets, editors and players save.

What a file says about itself is followed: byte-order marks, `sep=;`, the header. What could mean two things is refused,
with its line.
"""

import csv
import io
import json
import logging
import re
import unicodedata
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import reduce
from itertools import chain, islice
from typing import IO, Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation import bounded_json
from curation.fetch.signature import VIDEO_SUFFIXES
from curation.lists.files import LINE_BYTES, WIDEST, ListError, check_width, open_list, suffix_of
from curation.lists.times import is_time, span_columns
from curation.lists.workbooks import read_sheets
from curation.plural import plural

logger = logging.getLogger(__name__)
csv.field_size_limit(max(csv.field_size_limit(), LINE_BYTES))  # one cell of Panda-70M holds all captions of a video

_AT_ONCE = 10_000
_CELLS_AT_ONCE = 4_000_000  # short rows are filled up to the header's width
_TITLES = 20  # rows, at most, in which the header is looked for: people write a title and notes above it
_HEAD_CHARACTERS = 1 << 16

Row = tuple[int, Sequence[Any]]
"""The number of a line, from 1, and its cells."""
Part = tuple[Sequence[int] | np.ndarray, Sequence[Sequence[Any]]]
"""Some thousand rows at once, which is three times as fast: the numbers of their lines, and their cells."""


class _Table(NamedTuple):
    header: Sequence[str]
    parts: Iterator[Part]
    """The rows below the header."""
    separator: str = ""


class NoColumn(ListError):
    """A list without a column that is wanted."""


class _Wanted(NamedTuple):
    """What is looked for, and in which list."""

    name: str
    columns: Sequence[str]
    optional: Sequence[str]
    instead: Sequence[str] = ()  # a row with one of these is the header, if no row has the columns
    say: Callable[[str], None] = logger.warning

    def places(self, header: Sequence[str]) -> list[int | None]:
        """Where the columns stand. Raises NoColumn, with those that are there; ListError if one is there twice."""
        check_width(len(header), self.name)
        found = [_place(column, header, self.name) for column in (*self.columns, *self.optional)]
        if None in found[: len(self.columns)]:
            there = ", ".join(each.strip() for each in header if each.strip())
            missing = self.columns[found.index(None)]
            raise NoColumn(f"{self.name}: no column {missing!r}; columns: {there or 'none, the list is empty'}")
        return found


def read_list(
    file: IO[bytes],
    name: str,
    columns: Sequence[str],
    *,
    optional: Sequence[str] = (),
    say: Callable[[str], None] = logger.warning,
) -> Iterator[pa.Table]:
    """The rows of a list that are not empty, some thousands at a time.

    Args:
        file: one that can seek.
        name: what messages call it. Its suffix tells kinds of text apart; all else is known by its content.
        columns: their names, which the list may write in another case. Where one is wanted, a list of nothing else
            needs no header.
        optional: further columns.
        say: is told, in a sentence, what had to be assumed.

    Returns:
        tables of trimmed strings, with `line` first; null where a list, or a row, lacks the cell.

    Raises:
        ListError: see there.
    """
    wanted = _Wanted(name, columns, optional, say=say)
    with open_list(file, name, say) as (kind, opened):
        if kind == "parquet":
            yield from _parquet(opened, wanted)
        elif kind == "json":
            yield from _tables(_json(opened, wanted), wanted)
        else:
            header, parts, _ = _TABLES[kind](opened, wanted)
            yield from _tables(_pick(parts, wanted.places(header)), wanted)


def _tables(parts: Iterable[Part], wanted: _Wanted) -> Iterator[pa.Table]:
    """`parts`: of columns, in the order in which they are wanted."""
    names = ["line", *wanted.columns, *wanted.optional]
    for lines, columns in parts:
        try:
            texts = [pa.array(each, pa.string()) for each in columns]
        except UnicodeEncodeError as error:
            raise ListError(f"{wanted.name}: {error.object!r} holds half a character") from None
        yield _filled(pa.table([pa.array(lines, pa.int64()), *texts], names))


def _filled(table: pa.Table) -> pa.Table:
    """Texts without spaces around them, and no row that has none."""
    texts = [pc.utf8_trim_whitespace(each) for each in table.columns[1:]]
    filled = [pc.fill_null(pc.not_equal(each, ""), False) for each in texts]
    return pa.table([table["line"], *texts], table.column_names).filter(reduce(pc.or_, filled))


def _place(column: str, header: Sequence[str], name: str) -> int | None:
    """Of the column of exactly this name, else of the one in another case, spacing or Unicode form."""
    exact = [at for at, each in enumerate(header) if each == column]
    alike = exact or [at for at, each in enumerate(header) if _plain(each) == _plain(column)]
    if len(alike) > 1:
        raise ListError(f"{name}: more than one column is called {column!r}; rename the others")
    return alike[0] if alike else None


def _plain(text: str) -> str:
    return " ".join(unicodedata.normalize("NFKC", text).casefold().split())


def _filled_rows(rows: Iterable[Row]) -> list[Row]:
    """The first rows that are not empty."""
    return list(islice((row for row in rows if any(map(str.strip, row[1]))), _TITLES))


def _header(rows: Sequence[Row], wanted: _Wanted) -> Row | None:
    """The first of these rows that names all the columns."""
    if not wanted.columns:
        return _cut_list_header(rows, wanted.name)
    names = {_plain(column) for column in wanted.columns}
    choices = (names, *({_plain(column)} for column in wanted.instead))
    cells = [set(map(_plain, row[1][:WIDEST])) for row in rows]
    return next((row for each in choices for row, there in zip(rows, cells, strict=True) if each <= there), None)


def _cut_list_header(rows: Sequence[Row], name: str) -> Row | None:
    """The row that names a start and an end, else the first. Bare numbers could be seconds or frames."""
    header = next((row for row in rows if span_columns(row[1][:WIDEST])), rows[0] if rows else None)
    if header and header[1][0].strip() and is_time(re.split(r"[\s,;|]", header[1][0].strip())[0]):
        raise ListError(f"{name}: has no header; add one such as start,end or start_frame,end_frame")
    return header


def _widest(rows: Sequence[Row]) -> Sequence[str]:
    """The cells of the row that is most like a header: a title has fewer."""
    return max((cells for _, cells in rows), key=lambda cells: sum(map(bool, cells)), default=[])


def _is_bare(widest: Sequence[str], wanted: _Wanted) -> bool:
    """Whether a list without a header, whose widest row this is, holds nothing but what is wanted: names of files."""
    return len(wanted.columns) == len(widest) == 1 and bool(re.search(r"[./\\]", widest[0]))


def in_parts(rows: Iterator[Row]) -> Iterator[Part]:
    while some := list(islice(rows, _AT_ONCE)):
        lines, cells = zip(*some, strict=True)
        yield lines, cells


def _at_most(parts: Iterable[Part], count: int) -> Iterator[Part]:
    for lines, rows in parts:
        for start in range(0, len(rows), count):
            yield lines[start : start + count], rows[start : start + count]


def _pick(parts: Iterable[Part], places: Sequence[int | None]) -> Iterator[Part]:
    """The columns at these places, instead of rows. Short rows lack their last cells."""
    for lines, rows in _at_most(parts, _CELLS_AT_ONCE // max(1, len(places))):
        shortest = min(map(len, rows))
        yield lines, [
            [None] * len(rows) if at is None
            else [row[at] for row in rows] if at < shortest
            else [row[at] if at < len(row) else None for row in rows]
            for at in places
        ]  # fmt: skip


# Text


def _text(text: io.TextIOWrapper, wanted: _Wanted) -> _Table:
    """Separated values, or a film a line."""
    head: list[str] = []
    while sum(map(len, head)) < _HEAD_CHARACTERS and len(head) < 5 * _TITLES and (line := text.readline()):
        head.append(line)
    stated = re.fullmatch(r'"?sep=(.)"?\s*', head[0]) if head else None
    separators = stated[1] if stated else ",;\t|"
    is_txt = suffix_of(wanted.name) == "txt"  # in which a comma may be part of a name
    tables = {each: _filled_rows(_begun(head, each)) for each in separators}
    headers = {each: found for each, rows in tables.items() if (found := _header(rows, wanted))}
    if headers:
        separator = max(headers, key=lambda each: len(headers[each][1]))
        after, header = headers[separator]
        check_width(len(header), wanted.name)
    else:
        widest = _widest([row for each, rows in tables.items() if each == "\t" or not is_txt for row in rows])
        if not _is_bare(widest, wanted):
            wanted.places(widest)  # raises, and says what there is
        separator, after, header = separators[0], 1 if stated else 0, wanted.columns
    rest = chain(head[after:], text)
    if is_txt and len(header) == 1:
        parts = in_parts((number, [line]) for number, line in enumerate(rest, after + 1))
    else:
        parts = _separated(rest, separator, after, len(header), wanted)
    return _Table(header, parts, separator)


def _begun(head: list[str], separator: str) -> Iterator[Row]:
    """The rows of a beginning, which may end within quotes."""
    rows = csv.reader(head, delimiter=separator, strict=True)
    with suppress(csv.Error):
        for cells in rows:
            yield rows.line_num, cells


def _separated(lines: Iterable[str], separator: str, after: int, width: int, wanted: _Wanted) -> Iterator[Part]:
    """Raises ListError for a row with more cells than the header: it is not certain which is which."""

    def warn(index: int) -> None:
        advice = 'if these are rows, write the quotation mark twice, inside "quotes"'
        wanted.say(f"{wanted.name}, line {after + index + 1}: a quoted cell takes in the next lines; {advice}")

    lines = with_literal_quotes(lines, separator, width, warn)
    reader, wrong = csv.reader(lines, delimiter=separator, strict=True), None
    while wrong is None:
        first, rows = reader.line_num + after + 1, list[list[str]]()
        try:
            rows.extend(islice(reader, _AT_ONCE))  # keeps what comes before an error
        except csv.Error as error:
            wrong = error
        lines = np.arange(first, first + len(rows) + 1)
        if reader.line_num + after + 1 != lines[-1]:
            lines[1:] += np.cumsum([sum(cell.count("\n") for cell in row) for row in rows], dtype=np.int64)
        if rows and max(map(len, rows)) > width:
            for number, row in zip(lines, rows, strict=False):
                if any(map(str.strip, row[width:])):
                    raise ListError(
                        f"{wanted.name}, line {number}: {plural(len(row), 'cell')} for {plural(width, 'column')}, so "
                        f'{wanted.columns[-1]!r} is not certain; text with {separator!r} in it needs "quotes"'
                    )
        if wrong is not None:
            raise ListError(f"{wanted.name}, line {lines[-1]}: not a row of a table ({wrong})")
        if not rows:
            return
        yield lines[:-1], rows


def _playlist(text: Iterable[str], wanted: _Wanted) -> _Table:
    """A player's list: a film a line, and what begins with # speaks of the next one."""
    return _Table(wanted.columns[:1], in_parts(_films(text, wanted.name)))


def _films(text: Iterable[str], name: str) -> Iterator[Row]:
    for number, line in enumerate(text, 1):
        if line.startswith("#EXT-X-"):
            raise ListError(f"{name}: a stream, not a list of videos; save it first: ffmpeg -i STREAM -c copy NEW.mkv")
        if not line.startswith("#"):
            yield number, [line]


# JSON


def _json(text: IO[str], wanted: _Wanted) -> Iterator[Part]:
    """Objects with the columns as keys, or plain texts where one is wanted."""
    places = range(len(wanted.columns) + len(wanted.optional))
    return _pick(in_parts(_objects(text, wanted)), places)


def _objects(text: IO[str], wanted: _Wanted) -> Iterator[Row]:
    for line, item in json_items(text, wanted.name):
        here = wanted._replace(name=f"{wanted.name}, line {line}")
        row = {wanted.columns[0]: item} if isinstance(item, str) else item
        if not isinstance(row, dict):
            raise ListError(f"{here.name}: {json.dumps(item)[:40]} is not a row with {', '.join(wanted.columns)}")
        values = list(row.values())
        cells = [None if at is None else values[at] for at in here.places(list(row))]
        for cell in cells:
            if isinstance(cell, dict | list):
                raise ListError(f"{here.name}: {json.dumps(cell)[:40]} is not a string")
        yield line, [None if cell is None else str(cell) for cell in cells]


def json_items(text: IO[str], name: str) -> Iterator[tuple[int, Any]]:
    """Those of one list, or one a line; each with its line."""
    number = 1
    try:
        for number, line in enumerate(text, 1):
            if line.lstrip().startswith("["):
                whole = line + text.read()
                bounded_json.loads(whole)  # else what follows would read a list that breaks off
                yield from _listed(whole, number)
            elif line.strip():
                yield number, bounded_json.loads(line)
    except json.JSONDecodeError as error:
        at = number + error.lineno - 1
        raise ListError(f"{name}, line {at}: not a list in JSON, nor an object a line ({error.msg})") from None
    except RecursionError:
        raise ListError(f"{name}: nested too deep") from None


def _listed(whole: str, line: int) -> Iterator[tuple[int, Any]]:
    decoder, between = json.JSONDecoder(), re.compile(r"[\s,]*")
    end = whole.index("[") + 1
    while (found := between.match(whole, end)) and whole[found.end()] != "]":
        line += whole.count("\n", end, found.end())
        item, end = decoder.raw_decode(whole, found.end())
        yield line, item
        line += whole.count("\n", found.end(), end)


# Files of other programs


def _workbook(file: IO[bytes], wanted: _Wanted) -> _Table:
    """The rows of the first sheet that has the columns."""
    numbered = [list(enumerate(sheet, 1)) for sheet in read_sheets(file, wanted.name)]
    for rows in numbered:
        if header := _header(_filled_rows(rows), wanted):
            return _Table(header[1], in_parts(iter(rows[header[0] :])))
    rows = next(filter(_filled_rows, numbered), [])
    widest = _widest(_filled_rows(rows))
    return _Table(wanted.columns if _is_bare(widest, wanted) else widest, in_parts(iter(rows)))


def _parquet(file: IO[bytes], wanted: _Wanted) -> Iterator[pa.Table]:
    names, line = (*wanted.columns, *wanted.optional), 1
    try:
        stored = pq.ParquetFile(file, pre_buffer=False)  # no threads of Arrow's, for the reason that `arrow_file` gives
        check_width(stored.metadata.num_columns, wanted.name)
        header = stored.schema_arrow.names
        there = {name: header[at] for name, at in zip(names, wanted.places(header), strict=True) if at is not None}
        for batch in stored.iter_batches(columns=list(there.values()), use_threads=False):
            texts = [
                batch.column(there[name]).cast(pa.string()) if name in there else pa.nulls(len(batch), pa.string())
                for name in names
            ]
            table = pa.table([pa.array(range(line, line + len(batch))), *texts], ["line", *names])
            table.validate(full=True)  # Arrow believes a file that its strings are UTF-8
            yield _filled(table)
            line += len(batch)
    except (pa.ArrowException, OSError, UnicodeDecodeError) as error:
        raise ListError(f"{wanted.name}: not a readable parquet file ({error})") from None


_TABLES: dict[str, Callable[[Any, _Wanted], _Table]] = {"text": _text, "playlist": _playlist, "workbook": _workbook}


# ----------------------------------------------------------------------------------------------------------------------
# Tell a quoted cell from text that begins with a quotation mark. `cut`, `awk` and web corpora write TSV unquoted.
#
# Read as CSV, the caption `"Slow down` would take in all rows up to one that ends in `17"`.

_INSIDE = '[^"]*(?:""[^"]*)*'
_VIDEO_FILE = re.compile(rf"(?i)\S\.({'|'.join(VIDEO_SUFFIXES)})\b")
_BEFORE_TAB = re.compile(rf'(?i)[^\t"]*(\.({"|".join(VIDEO_SUFFIXES)})|://[^\s"]+)\t')  # begins a row that is short


def with_literal_quotes(lines: Iterable[str], separator: str, width: int, warn: Callable[[int], None]) -> Iterator[str]:
    """Yield the lines of a table, those of a TSV whose quotation marks are text escaped for a CSV reader.

    Other tables must follow the rules of CSV. `warn` gets the index of a line whose quoted cell seems to hold rows.
    """
    is_tsv, mark = separator == "\t", re.escape(separator)
    cell = rf'(?:"{_INSIDE}"|(?!")[^{mark}\r\n]*)'
    whole, unclosed = re.compile(rf"{cell}(?:{mark}{cell})*[\r\n]*"), re.compile(rf'(?:{cell}{mark})*"{_INSIDE}')
    left, ahead, number = iter(lines), deque[str](), 0

    def is_row(line: str) -> bool:
        is_full = line.count(separator) >= width - 1
        return bool(is_full or _BEFORE_TAB.match(line)) if is_tsv else is_full and bool(_VIDEO_FILE.search(line))

    while (line := ahead.popleft() if ahead else next(left, None)) is not None:
        record, size, has_rows = [line], len(line), False
        is_plain = '"' not in line or (not is_tsv and line.count('"') % 2 == 0) or whole.fullmatch(line)
        is_open = not is_plain and unclosed.fullmatch(line)
        while is_open and size < LINE_BYTES and (later := ahead.popleft() if ahead else next(left, None)) is not None:
            record.append(later)
            size += len(later)
            has_rows |= separator in line and is_row(later)
            is_open = not (is_tsv and has_rows) and unclosed.fullmatch(f'"{later}')
        if is_tsv and not is_plain and (has_rows or not whole.fullmatch("".join(record))):
            ahead.extendleft(reversed(record[1:]))
            record = [_escaped(line)]
        elif has_rows:
            warn(number)
        number += len(record)
        yield from record


def _escaped(line: str) -> str:
    cells = line.rstrip("\r\n").replace('"', '""').split("\t")
    return "\t".join(f'"{cell}"' for cell in cells) + "\n"
