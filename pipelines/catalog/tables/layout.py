"""Decide which file of a table each video's rows go into. This reads and writes no file.

The format promises that a table of a few files is sorted as a whole, so there new rows join the file whose range has
their key. It has as many files as it may, since a change of one row rewrites a whole file and its search index.
In a larger table new rows would rewrite most files, so they go into new files, which absorb small ones.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from math import ceil
from typing import NamedTuple

import duckdb
import pyarrow as pa

from pipelines.catalog.dataset import is_compacted
from pipelines.catalog.tables.files import file_name, file_number, next_number
from pipelines.catalog.tables.spill import number

_OVERFULL = 1.25  # of a file's usual rows; a sorted table is divided anew only after it has grown by a quarter
_SHORTER = 1 / 2  # a large table's files against the longest of a sorted one
_FEWEST_ROWS = 8192  # of a file; with fewer, opening it costs queries more than rewriting it costs changes
_SMALL, _TINY = 1 / 2, 1 / 64  # of a new file's rows: one that may be absorbed, and one that always is
_ABSORBED_RATIO = 4  # a new file absorbs one of up to so many times its rows, so the small files stay few
_MOST_ABSORBED = 32  # a task has them open together

_SPANS = "SELECT file, sum(size), min(key), max(key) FROM kept WHERE file < ? GROUP BY file ORDER BY file"
_IN_NEW_FILES = """
    INSERT INTO placed
    WITH loose AS (FROM kept ANTI JOIN placed USING (key)),
    keys AS (SELECT key, sum(size) AS size, min(file) AS file FROM loose GROUP BY key),
    starts AS (SELECT key, sum(size) OVER (ORDER BY {order} ROWS UNBOUNDED PRECEDING) - size AS start FROM keys),
    targets AS (SELECT key, {first} - 1 + dense_rank() OVER (ORDER BY start::BIGINT // {rows}) AS target FROM starts)
    SELECT target, file, key, size FROM loose JOIN targets USING (key)
"""
# Further rows of a video that a staying file has go there, so that a video stays together.
_STAYING = """
    INSERT INTO placed SELECT target, file, key, size FROM kept JOIN staying USING (file);
    INSERT INTO placed SELECT max(target), loose.file, key, loose.size
    FROM (FROM kept ANTI JOIN staying USING (file)) loose JOIN placed USING (key) GROUP BY ALL
"""
_IN_RANGES = """
    INSERT INTO placed SELECT target, loose.file, key, size
    FROM (FROM kept ANTI JOIN placed USING (key)) loose ASOF JOIN staying ON key >= start
"""
_LARGEST = "SELECT max(size) FROM (SELECT sum(size) AS size FROM placed GROUP BY target)"


class Layout(NamedTuple):
    """How a table is divided into files.

    Attributes:
        rows_per_file: where a file of a sorted table ends at the latest. It ends between two videos.
        sorted_files: a table of up to so many files is sorted as a whole.
        joins_files: whether small files are joined. None joins them when there are new rows.
    """

    rows_per_file: int
    sorted_files: int
    joins_files: bool | None = None

    def is_sorted(self, rows: int, files: int = 0) -> bool:
        """Whether a table is sorted as a whole that is to have so many rows, and has so many files today."""
        return max(ceil(rows / self.rows_per_file), files) <= self.sorted_files

    def new_file_rows(self, rows: int, files: int = 0) -> int:
        """Return where a new file of such a table ends."""
        if not self.is_sorted(rows, files):
            return ceil(_SHORTER * self.rows_per_file)
        even_rows = ceil(rows / max(1, self.sorted_files))
        return min(self.rows_per_file, max(_FEWEST_ROWS, even_rows))


class PlannedFile(NamedTuple):
    """A file of the table as it is to be.

    Attributes:
        pieces: what it takes from today's files, sorted by key: the name of a `file`, a `key`, and its `size` in rows.
    """

    name: str
    pieces: pa.Table

    @property
    def rows(self) -> int:
        """About how many it will have."""
        return int(self.pieces["size"].to_numpy().sum())

    @property
    def inputs(self) -> list[str]:
        """The files that it takes rows from."""
        return list(self.pieces["file"].unique().to_pylist())


class _Span(NamedTuple):
    """The rows that count in a compacted file, and their first and last key."""

    file: int
    rows: int
    first: str
    last: str


class FilePlan:
    """The files that a table is to have. A connection holds one plan at a time.

    Args:
        con: has the relation `kept`, with the rows that count: the index of a `file` in `inputs`, a `key`, and `size`.
        inputs: today's files, the compacted ones first.

    Attributes:
        names: of the planned files. There is at least one.
    """

    def __init__(self, con: duckdb.DuckDBPyConnection, inputs: Sequence[str], layout: Layout) -> None:
        self._con, self._inputs = con, pa.array(inputs, pa.large_string())
        _place(con, inputs, layout)
        targets = con.execute("SELECT DISTINCT target FROM placed ORDER BY target").fetchall()
        self.names = [file_name(target) for (target,) in targets] or [file_name(0)]

    def file(self, name: str) -> PlannedFile:
        """Return what goes into one of them."""
        sql = f"SELECT file, key, size FROM placed WHERE target = {file_number(name)} ORDER BY key, file"
        pieces = self._con.sql(sql).to_arrow_table()
        return PlannedFile(name, pieces.set_column(0, "file", self._inputs.take(pieces["file"])))


def _place(con: duckdb.DuckDBPyConnection, names: Sequence[str], layout: Layout) -> None:
    """Create the table `placed`: the rows of `kept`, each with the number of its `target` file."""
    compacted = sum(map(is_compacted, names))
    spans = [_Span(*row) for row in con.execute(_SPANS, [compacted]).fetchall()]
    rows = number(con, "SELECT sum(size) FROM kept")
    file_rows = layout.new_file_rows(rows, compacted)
    con.execute("CREATE OR REPLACE TABLE placed (target INTEGER, file INTEGER, key VARCHAR, size BIGINT)")
    if not layout.is_sorted(rows, compacted):
        new_rows = rows - sum(span.rows for span in spans)
        joins_files = bool(new_rows) if layout.joins_files is None else layout.joins_files
        absorbed = _absorbed(spans, new_rows, file_rows) if joins_files else []
        _keep_in_place(con, names, [span for span in spans if span not in absorbed])
        con.execute(_IN_NEW_FILES.format(order="file, key", first=next_number(names), rows=file_rows))
    elif len(spans) != ceil(rows / file_rows) or not _place_in_ranges(con, names, spans, layout):
        con.execute("DELETE FROM placed")
        con.execute(_IN_NEW_FILES.format(order="key", first=0, rows=file_rows))
    con.execute("CREATE OR REPLACE TABLE placed AS FROM placed ORDER BY target")


def _keep_in_place(con: duckdb.DuckDBPyConnection, names: Sequence[str], spans: Sequence[_Span]) -> None:
    """Leave the rows of these files where they are."""
    staying = {
        "file": pa.array([span.file for span in spans], pa.int32()),
        "target": pa.array([file_number(names[span.file]) for span in spans], pa.int32()),
        "start": pa.array([span.first if index else "" for index, span in enumerate(spans)], pa.string()),
    }
    con.register("staying", pa.table(staying))
    con.execute(_STAYING)


def _place_in_ranges(
    con: duckdb.DuckDBPyConnection, names: Sequence[str], spans: Sequence[_Span], layout: Layout
) -> bool:
    """Put new rows into the files whose ranges have them. Return whether that gives a sorted, even table."""
    if any(earlier.last > later.first for earlier, later in pairwise(spans)):
        return False
    _keep_in_place(con, names, spans)
    con.execute(_IN_RANGES)
    return number(con, _LARGEST) <= _OVERFULL * layout.rows_per_file


def _absorbed(spans: Sequence[_Span], new_rows: int, file_rows: int) -> list[_Span]:
    """Return the small files whose rows move into the new file."""
    absorbed, rows = [], new_rows % file_rows
    for span in sorted(spans, key=lambda span: span.rows)[:_MOST_ABSORBED]:
        if max(rows, span.rows) >= _SMALL * file_rows:
            break
        if rows and span.rows > max(_ABSORBED_RATIO * rows, _TINY * file_rows):
            break
        absorbed.append(span)
        rows += span.rows
    return absorbed if new_rows or len(absorbed) > 1 else []
