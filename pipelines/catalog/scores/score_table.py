"""The former place of these names, until their last users import them from their modules."""

from collections.abc import Sequence

import pyarrow as pa

from pipelines.catalog.rows.sets import read_set
from pipelines.catalog.scores.score_columns import high_column, low_column
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.tables.sql import connect, read_parquet

__all__ = ["connect", "high_column", "listed_ids", "low_column", "read_parquet"]


def listed_ids(scores: Snapshot, sets: Sequence[str] | None) -> pa.Array | None:
    """The clip ids of these sets. Raises RulesError."""
    return None if sets is None else pa.concat_arrays(read_set(scores.dataset, name, scores.edits) for name in sets)
