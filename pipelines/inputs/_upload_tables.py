"""The tables of captions among a job's uploads, read as the job reads them, and written again with other rows.

A table that gains or loses rows is written again as CSV or TSV if that keeps its meaning, and otherwise as
`NAME.jsonl`. One whose name a job does not look for is stored as `metadata.*`.
"""

import csv
import io
import json
import posixpath
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from curation.lists.layout import Layout, Video, plain_name
from pipelines.inputs._caption_tables import CAPTION_LINES, TABLE, TEXT_TABLE, VIDEO_LINES, CaptionTable, records_of
from pipelines.inputs._rows import Rows
from pipelines.inputs._tree import Tree
from pipelines.inputs.found import Reading
from pipelines.spec.sections import Input

TABLE_SUFFIXES = (".csv", ".tsv", ".jsonl", ".parquet", ".xlsx")

Cells = dict[str, Any]
RowsByKey = dict[str, list[Cells]]
"""A table's rows, by the name that they give their video."""


class Table(NamedTuple):
    """A table's rows, the job's view of them, and the separator that it has if it is text."""

    rows: RowsByKey
    as_read: CaptionTable
    separator: str


def may_be_table(name: str) -> bool:
    """Return whether a file has the name of a table, or of a part of one."""
    leaf = posixpath.basename(name)
    is_named = bool(TABLE.fullmatch(leaf) or TEXT_TABLE.fullmatch(leaf))
    return leaf in (*VIDEO_LINES, *CAPTION_LINES) or is_table_only(name) or is_named


def is_table_only(name: str) -> bool:
    """Return whether a file of this name can be nothing but a table."""
    return name.lower().endswith(TABLE_SUFFIXES)


def as_lines(rows: RowsByKey) -> bytes:
    """Return rows as JSON Lines, in which each row can have its own columns."""
    lines = []
    for same in rows.values():
        for cells in same:
            readable = {column: cell for column, cell in cells.items() if not isinstance(cell, bytes)}
            lines.append(json.dumps(readable, ensure_ascii=False, default=str) + "\n")
    return "".join(lines).encode(errors="backslashreplace")


class _WithFiles(NamedTuple):
    """A tree in which only these files, by their paths, can be read. They hide the other parts of a table."""

    tree: Tree
    files: Mapping[str, bytes]

    def names(self, folder: str) -> Collection[str]:
        own = {posixpath.basename(path) for path in self.files if posixpath.dirname(path) == folder}
        return own if own.intersection(VIDEO_LINES) and own.intersection(CAPTION_LINES) else self.tree.names(folder)

    def read(self, path: str) -> bytes:
        if path not in self.files:
            raise ValueError("it was not read")
        return self.files[path]


class TableEditor:
    """Reads and combines tables. All names are below `root` in the tree."""

    def __init__(self, root: str, tree: Tree, options: Input) -> None:
        self._root, self._tree = root, tree
        self._reading = Reading(options, lambda sentence: None)

    def parse(self, name: str, files: Mapping[str, bytes]) -> Table:
        """Read the table `name` among these files. Raises ValueError."""
        tree = _WithFiles(self._tree, {f"{self._root}/{each}": data for each, data in files.items()})
        path = f"{self._root}/{name}"
        as_read, named = CaptionTable(path, tree, self._reading), Rows(path, self._reading)
        rows: RowsByKey = defaultdict(list)
        separator = ""
        for records in records_of(path, tree, self._reading):
            separator = records.separator
            for video, _, cells in named.named(records):
                if column := Video.of(records.header, self._reading.choices).column:
                    cells[column] = video
                rows[as_read.key(video)].append(cells)
        return Table(dict(rows), as_read, separator)

    def table_of(self, stem: str, rows: RowsByKey) -> Table:
        """Return the table that has these rows."""
        name = f"{stem}.jsonl"
        return self.parse(name, {name: as_lines(rows)})

    def readers(self, table: Table, videos: Iterable[str]) -> dict[str, set[str]]:
        """Return which of these videos each row describes. A row may leave out its video's folder or suffix."""
        found: dict[str, set[str]] = defaultdict(set)
        folder = f"{posixpath.dirname(table.as_read.path)}/"
        for video in videos:
            path = f"{self._root}/{video}"
            if path.startswith(folder) and (key := table.as_read.key_of(path)) is not None:
                found[key].add(video)
        return dict(found)

    def added_up(self, old: Table, new: Table, videos: Collection[str]) -> RowsByKey:
        """Return the rows of both. Where both describe a video, the new table's filled cells count."""
        old_keys = {frozenset(its): key for key, its in self.readers(old, videos).items()}
        new_readers = self.readers(new, videos)
        rows = dict(old.rows)
        for key, new_rows in new.rows.items():
            old_key = key if key in rows else old_keys.get(frozenset(new_readers.get(key, ())), key)
            old_rows = rows.get(old_key, [])
            if len(old_rows) == len(new_rows) == 1:
                rows[old_key] = [self._updated(old_rows[0], new_rows[0])]
            else:  # each row is a time span, and the new table lists all of them
                rows[old_key] = new_rows
        return rows

    def _updated(self, old: Cells, new: Cells) -> Cells:
        """Return a row with the filled cells of another, which may call its columns otherwise."""
        choices = self._reading.choices
        old_layout, new_layout = Layout(choices), Layout(choices)
        old_layout.clips(old)
        has_caption = any(clip.caption for clip in new_layout.clips(new))
        if "spans" in new_layout.used and new_layout.used["spans"] != old_layout.used.get("spans"):
            old = {column: cell for column, cell in old.items() if column not in _span_columns(old_layout)}
        old_names = {plain_name(column): column for column in old}
        if has_caption and "captions" in old_layout.used:
            old_names[plain_name(new_layout.used["captions"])] = old_layout.used["captions"]
        video_column = Video.of(list(new), choices).column
        updated = dict(old)
        for column, cell in new.items():
            if column != video_column and cell not in (None, ""):
                updated[old_names.get(plain_name(column), column)] = cell
        return updated

    def file_of(self, stem: str, rows: RowsByKey, separator: str) -> tuple[str, bytes]:
        """Return the name and the content of a file with these rows: a CSV or TSV, unless it would read otherwise."""
        if separator:
            name = stem + (".tsv" if separator == "\t" else ".csv")
            with suppress(ValueError):
                data = _as_text(rows, separator)
                if _meaning(self.parse(name, {name: data})) == _meaning(self.table_of(stem, rows)):
                    return name, data
        return f"{stem}.jsonl", as_lines(rows)


def _span_columns(layout: Layout) -> list[str]:
    return layout.used.get("spans", "").split(" and ")[:2]


def _as_text(rows: RowsByKey, separator: str) -> bytes:
    every_row = [cells for same in rows.values() for cells in same]
    header = dict.fromkeys(column for cells in every_row for column in cells)
    text = io.StringIO()
    writer = csv.DictWriter(text, list(header), delimiter=separator, lineterminator="\n")
    writer.writeheader()
    writer.writerows(every_row)
    return text.getvalue().encode()


def _meaning(table: Table) -> list[tuple[Any, ...]]:
    """Return what a job takes from a table."""
    found = []
    for key, clips in table.as_read.by_key.items():
        for clip in clips:
            filled = {column: cell for column, cell in clip.cells.items() if cell not in (None, "")}
            found.append((key, clip.span, clip.caption or None, filled))
    return found
