"""The clips of a decision as SQL relations. Exports now start from `pipelines.selection.clips.Clips`."""

from __future__ import annotations

import duckdb

from pipelines._released.opening import rows_in_sql
from pipelines.catalog.dataset import Dataset
from pipelines.selection.clips import open_clips
from pipelines.trainers.kept import open_kept


def kept_clips(dataset: Dataset, name: str) -> tuple[duckdb.DuckDBPyConnection, str]:
    """A connection with the relation `clips`, and the relation of the decision's rows."""
    con = open_clips(dataset).connect()
    return con, rows_in_sql(con, dataset, name)


def count_kept(dataset: Dataset, name: str, con: duckdb.DuckDBPyConnection, kept: str) -> int:
    """How many clips the decision keeps. Raises DatasetError when some of them are gone."""
    return len(open_kept(dataset, name).clips)
