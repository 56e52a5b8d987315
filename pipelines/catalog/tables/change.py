"""A change to rows of `clips/`, which knows the files that it leaves alone.

The driver asks a change what to do with each file. The answer is a function of a batch of rows, which a task applies
while it streams that file.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from pipelines.catalog.tables.spill import of_sources

Complete = Callable[[pa.Table], pa.Table]
"""Returns a batch of clips with other values. All batches of a file must get the same columns."""
ShowClips = Callable[[int, int], None]
"""Is told how many of how many clips are written or need not be. It may be called from another thread."""


def unchanged(clips: pa.Table) -> pa.Table:
    """Stand for no change. A file that gets this function is not rewritten."""
    return clips


class FileContents(NamedTuple):
    """What the driver knows of a file without reading its rows.

    Attributes:
        sources: the `source_id` of each of its videos.
        media: the tars that its rows may point to.
        new_media: those of them that a job has written since the last compaction.
    """

    sources: pa.Array
    media: frozenset[str]
    new_media: frozenset[str] = frozenset()


@dataclass(frozen=True)
class Change:
    """New values for some clips.

    Attributes:
        for_file: runs in the driver, and returns the function for one file or `unchanged`.
        columns: the columns that it adds or redefines. Every file gets them.
        in_tasks: whether its functions may run in other threads and processes.
    """

    for_file: Callable[[FileContents], Complete]
    columns: Sequence[pa.Field] = ()
    in_tasks: bool = True

    @classmethod
    def of(cls, complete: Complete) -> Change:
        """Wrap a plain function. Nothing is known of it, so it gets every file, in the caller's thread."""
        if isinstance(complete, Change):
            return complete
        return cls(lambda contents: complete, in_tasks=complete is unchanged)

    def __call__(self, clips: pa.Table) -> pa.Table:
        """Apply the change to rows in memory."""
        return self.for_file(FileContents(pc.unique(clips["source_id"]), media_of(clips)))(clips)

    def then(self, later: Change) -> Change:
        """Combine two changes, so that a file is written once for both."""

        def for_file(contents: FileContents) -> Complete:
            first, second = self.for_file(contents), later.for_file(contents)
            if first is unchanged:
                return second
            return partial(_in_turn, first, second)

        return Change(for_file, [*self.columns, *later.columns], self.in_tasks and later.in_tasks)


def new_values(
    con: duckdb.DuckDBPyConnection, apply: Callable[[pa.Table, pa.Table], pa.Table], columns: Sequence[pa.Field] = ()
) -> Change:
    """Return the change that calls `apply(values, clips)` for the videos in the table `new_values` of a connection.

    That table must be sorted by `source_id`. `values` are its rows about the videos of one batch.
    """

    def for_file(contents: FileContents) -> Complete:
        values = of_sources(con, "new_values", contents.sources)
        return partial(_with_values, apply, values) if len(values) else unchanged

    return Change(for_file, columns)


def media_of(clips: pa.Table) -> frozenset[str]:
    """Return the tars that these rows point to."""
    return frozenset(pc.unique(clips["media_file"]).drop_null().to_pylist())


def _with_values(apply: Callable[[pa.Table, pa.Table], pa.Table], values: pa.Table, clips: pa.Table) -> pa.Table:
    values = values.filter(pc.is_in(values["source_id"], clips["source_id"]))
    return apply(values, clips) if len(values) else clips


def _in_turn(first: Complete, second: Complete, clips: pa.Table) -> pa.Table:
    return second(first(clips))
