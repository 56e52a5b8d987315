"""All columns of a list, with nested values as they are. `curation.lists.reader` reads chosen columns as text."""

import csv
import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from typing import IO, Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from curation.fetch.parquet_footer import column_chunks
from curation.fetch.signature import VIDEO_SUFFIXES
from curation.lists import reader as lists
from curation.lists.files import ListError, check_width, open_list
from curation.lists.reader import NoColumn

_PARQUET_ROWS = 10_000
_MOST_NAMESAKES = 256  # no more columns are kept; a spreadsheet may save thousands without a name
_FILE_BYTES = 512  # on average; some writers store names as bytes too


class Records(NamedTuple):
    """Consecutive rows with the same header."""

    header: tuple[str, ...]
    lines: Sequence[int] | np.ndarray
    columns: Sequence[Sequence[Any] | pa.Array]
    separator: str = ""

    def rows(self) -> Iterator[tuple[int, dict[str, Any]]]:
        """Each with its line. Of two columns with one name, the second gets the suffix `_2`."""
        names, before = [], Counter[str]()
        for name in self.header:
            names.append(name + "_2" * min(before[name], _MOST_NAMESAKES))
            before[name] += 1
        columns = [each.to_pylist() if isinstance(each, pa.Array) else each for each in self.columns]
        for line, *cells in zip(self.lines, *columns, strict=True):
            yield int(line), dict(zip(names, cells, strict=True))


def read_records(
    file: IO[bytes], name: str, known: Sequence[str], say: Callable[[str], None], encoding: str | None = None
) -> Iterator[Records]:
    """The rows of a list. Raises ListError.

    Args:
        known: names of columns, by one of which the header is found. A list without a header has the first.
            Without any, the header is the row that names a start and an end.
        encoding: of a list that is not Unicode; by default it is detected.
    """
    wanted = lists._Wanted(name, known[:1], (), known[1:], say)
    with open_list(file, name, say, encoding) as (kind, opened):
        if kind == "parquet":
            yield from _parquet(opened, name)
        elif kind == "json":
            yield from _json(lists.json_items(opened, name), name, known[0] if known else "a start")
        else:
            header, parts, separator = _table(kind, opened, wanted)
            yield Records(tuple(header), [], [[] for _ in header])  # a list without rows has its header checked too
            for lines, columns in lists._pick(parts, range(len(header))):
                yield Records(tuple(header), lines, columns, separator)


def _table(kind: str, opened: IO[Any], wanted: lists._Wanted) -> lists._Table:
    """A table, or lines without a header, each a video and perhaps its label, which stay whole for `split_line`."""
    try:
        return lists._TABLES[kind](opened, wanted)
    except NoColumn:
        if kind != "text":
            raise
        opened.seek(0)
        if not is_path_line(next(filter(str.strip, opened), "")):
            raise
    opened.seek(0)
    return lists._Table(wanted.columns, lists.in_parts((number, [line]) for number, line in enumerate(opened, 1)))


def file_columns(stored: pq.ParquetFile) -> list[str]:
    """The columns that hold files: as bytes, or as `{bytes, path}` like Hugging Face's datasets."""
    metadata, sizes = stored.metadata, Counter[str]()
    paths = [
        leaf.path
        for leaf in map(stored.schema.column, range(metadata.num_columns))
        if leaf.physical_type == "BYTE_ARRAY" and leaf.logical_type.type == "NONE" and not leaf.max_repetition_level
    ]
    for chunk in column_chunks(metadata, paths):
        sizes[chunk.path] += chunk.size
    least = _FILE_BYTES * max(metadata.num_rows, metadata.num_row_groups, 1)
    return [path.removesuffix(".bytes") for path in paths if sizes[path] >= least]


def _parquet(file: IO[bytes], name: str) -> Iterator[Records]:
    """Embedded files are not read."""
    line = 1
    try:
        stored = pq.ParquetFile(file, pre_buffer=False)
        check_width(stored.metadata.num_columns, name)
        files, leaves = (
            file_columns(stored),
            {each.path for each in map(stored.schema.column, range(len(stored.schema)))},
        )
        columns = [each for each in stored.schema_arrow.names if each not in files]
        columns += [f"{each}.path" for each in files if f"{each}.path" in leaves]
        for batch in stored.iter_batches(_PARQUET_ROWS, columns=columns, use_threads=False):
            batch.validate(full=True)  # Arrow believes a file that its strings are UTF-8
            lines = range(line, line + len(batch))
            yield Records(tuple(batch.schema.names), lines, batch.columns)
            line = lines.stop
    except ListError:
        raise
    except (pa.ArrowException, OSError, ValueError, OverflowError) as error:
        raise ListError(f"{name}: not a readable parquet file ({error})") from None


def _json(items: Iterable[tuple[int, Any]], name: str, bare: str) -> Iterator[Records]:
    def rows() -> Iterator[tuple[int, dict[str, Any]]]:
        for line, item in items:
            if not isinstance(item, str | dict):
                raise ListError(f"{name}, line {line}: {json.dumps(item)[:40]} is no row with {bare}")
            check_width(len(item) if isinstance(item, dict) else 1, f"{name}, line {line}")
            yield line, {bare: item} if isinstance(item, str) else item

    for header, same in groupby(rows(), lambda row: tuple(row[1])):
        for lines, cells in lists.in_parts((line, list(row.values())) for line, row in same):
            yield Records(header, list(lines), list(zip(*cells, strict=True)))


# ----------------------------------------------------------------------------------------------------------------------
# Lines that name a video: in quotes, as file managers copy paths, or followed by a label, as Kinetics lists them.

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
        return Line(path, unquoted(label))
    if _ONLY_PATH.fullmatch(line) or _URL_WITH_QUERY.fullmatch(line):
        return Line(line)
    found = _LABELLED.fullmatch(line)
    return Line(found[1], unquoted(found[2])) if found else Line(line)


def unquoted(label: str) -> str:
    """Return a cell without the quotes that a spreadsheet has put around it."""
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
