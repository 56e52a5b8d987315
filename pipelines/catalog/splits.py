"""A decision's train and validation splits, as its files and messages have them."""

from collections.abc import Iterable, Iterator
from fractions import Fraction
from typing import Any

import pyarrow as pa

from curation.decisions.sampling_rules import SPLIT
from curation.decisions.split import COLUMN, SPLITS, sides


def splits_of(decision: dict[str, Any]) -> tuple[str, ...]:
    """The names of its splits; none for a decision without the rule."""
    return SPLITS if SPLIT in decision["rules"] else ()


def with_split(batches: Iterable[pa.RecordBatch], fraction: Fraction) -> Iterator[pa.RecordBatch]:
    """Rows of a decision with the column `split` in place of `source_id`."""
    for batch in batches:
        yield batch.drop_columns("source_id").append_column(COLUMN, sides(batch["source_id"], fraction))
