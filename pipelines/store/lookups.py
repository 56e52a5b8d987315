"""Look up sources and clips of a dataset of any size. DuckDB holds the columns, and spills what exceeds its memory."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import duckdb
import pyarrow as pa

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.parts import ClipPart, clip_parts
from pipelines.catalog.tables.source_files import SourceFiles
from pipelines.catalog.tables.spill import enough_room, insert, spilling
from pipelines.catalog.tables.tasks import over_parts


def current_sources(dataset: Dataset, columns: Sequence[str]) -> duckdb.DuckDBPyConnection:
    """A connection with the table `sources`: the rows that count, sorted by `source_id`. Raises OSError.

    They have `source_uri`, `source_id`, `status` and these columns. `committed` has the ids whose clips count.
    """
    with enough_room():
        return SourceFiles(dataset, columns=columns).con


class RowsByFile:
    """Rows about clips, divided by the file of `clips/` that has their `clip_id` after the corrections."""

    def __init__(self, dataset: Dataset, tables: Iterable[pa.Table]) -> None:
        """`tables`: at least one. Raises OSError."""
        self.parts, self._con = clip_parts(dataset), spilling()
        self._numbers = {name: number for number, part in enumerate(self.parts) for name in part.names}
        with enough_room():
            for table in tables:
                insert(self._con, "given", table)
            self._con.execute("CREATE TABLE placed (clip_id VARCHAR, file INTEGER)")
            for number, ids in enumerate(over_parts(ClipPart.read, self.parts, ["clip_id"], step="reading clips")):
                insert(self._con, "placed", ids, file=number)
            self._con.execute("CREATE TABLE divided AS FROM given JOIN placed USING (clip_id) ORDER BY file")
        self._con.execute("DROP TABLE given; DROP TABLE placed")

    def of(self, name: str) -> pa.Table:
        """Those of the part that has this file."""
        sql = f"SELECT * EXCLUDE (file) FROM divided WHERE file = {self._numbers[name]}"
        return self._con.sql(sql).to_arrow_table()
