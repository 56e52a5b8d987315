"""A dataset's clips as files of this machine, for SQL. Only `Clips.connect` and released programs need them."""

from __future__ import annotations

import os
import tempfile
from collections import deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa

from curation.dataset.column_writer import write_batches
from curation.dataset.extra_columns import with_free_names
from curation.dataset.footers import read_footer
from curation.dataset.schema import SCORES
from curation.decisions.score_table import connect, view_clips
from curation.decisions.source_table import open_sources
from curation.moved import former
from pipelines.catalog.dataset import NEXT, Dataset
from pipelines.catalog.queries.stamps import readable
from pipelines.catalog.rows.parts import ClipPart, joined_parts
from pipelines.catalog.tables.local_files import current_source_files, local_file

_COPIES: dict[tuple[int, str], deque[tempfile.TemporaryDirectory[str]]] = {}
"""By process and dataset, the folders of its latest snapshots. They outlast these, because a connection can."""
_SNAPSHOTS_KEPT = 4


@dataclass
class ClipTable:
    """The clips of a dataset without their scores in memory: a part of what a `ScoreTable` is, there much sooner.

    Attributes:
        con: has the relation `clips` of `curation.decisions.score_table`.
        files: the Parquet files; empty where the rows are in memory.
        starts: the first row of each file, and the number of rows.
    """

    con: duckdb.DuckDBPyConnection
    files: list[str]
    starts: np.ndarray


class LocalTables:
    """A local file that is read as it is stored stays where it is. All others are copied, one part at a time."""

    def __init__(self, dataset: Dataset, parts: Sequence[ClipPart]) -> None:
        self._dataset, self._parts = dataset, parts
        self._folder = _temporary_folder(dataset)
        with readable(dataset):
            self._clips = [_local_clips(dataset, part, self._folder.name) for part in parts]

    def clip_table(self) -> ClipTable:
        """Return the clips with a connection of their own."""
        con = connect()
        with readable(self._dataset):
            view_clips(con, self._clips)
            rows = [read_footer(path).metadata.num_rows for path in self._clips] or [0]
        return ClipTable(con, self._clips, np.cumsum([0, *rows]))

    def score_table(self, only: Collection[str] | None, sources: pa.Table | None) -> Any:
        """Return a released `ScoreTable`. `only`: the built-in scores to read now. `sources`: not the dataset's."""
        score_table = former(__name__, "curation.decisions._released")("ScoreTable")
        with readable(self._dataset):
            table = score_table(self._clips, scores=None if only is None else [s for s in SCORES if s.name in only])
            table.joined_parts = joined_parts(self._parts)
            open_sources(
                table.con, current_source_files(self._dataset, self._folder.name) if sources is None else sources
            )
        return table


def join_edits(con: duckdb.DuckDBPyConnection, edited: Sequence[pa.Table], places: np.ndarray | None = None) -> None:
    """Give the relation `clips` the columns of those `edited` tables that have rows, and only the rows at `places`."""
    query = "SELECT * FROM stored"
    for number, table in enumerate(edited):
        if len(table):
            con.register(f"edited_{number}", table)
            query += f" LEFT JOIN edited_{number} USING (clip_id)"
    if places is not None:
        con.register("selected", pa.table({"place": pa.array(places, pa.int64())}))
        query += " WHERE place IN (SELECT place FROM selected)"
    con.execute("ALTER VIEW clips RENAME TO stored")
    con.execute(f"CREATE VIEW clips AS {query}")


def _local_clips(dataset: Dataset, part: ClipPart, folder: str) -> str:
    if part.is_as_stored and not _has_renamed_column(path := local_file(dataset, f"clips/{part.name}", folder)):
        return path
    path = os.path.join(folder, part.name.removeprefix(NEXT))
    with open(path, "wb") as file:
        write_batches(file, chain([part.schema.empty_table()], part.batches(part.schema.names)))
    return path


def _has_renamed_column(path: str) -> bool:
    try:
        written = read_footer(path).schema
    except (ValueError, OSError):  # whoever reads its rows says what is wrong
        return False
    return bool(with_free_names(written).names != written.names)


def _temporary_folder(dataset: Dataset) -> tempfile.TemporaryDirectory[str]:
    folder = tempfile.TemporaryDirectory(prefix="clipmill-")
    _COPIES.setdefault((os.getpid(), dataset.storage.uri), deque(maxlen=_SNAPSHOTS_KEPT)).append(folder)
    return folder
