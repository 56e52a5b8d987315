"""A decision's train and validation splits, as its files and messages have them."""

from collections.abc import Iterable, Iterator
from fractions import Fraction
from typing import Any

import pyarrow as pa

from curation.dataset.video_identity import VIDEO_COLUMNS, video_ids
from curation.decisions.sampling_rules import SPLIT
from curation.decisions.split import COLUMN, SPLITS, sides


def splits_of(decision: dict[str, Any]) -> tuple[str, ...]:
    """The names of its splits; none for a decision without the rule."""
    return SPLITS if SPLIT in decision["rules"] else ()


def with_split(batches: Iterable[pa.RecordBatch], fraction: Fraction) -> Iterator[pa.RecordBatch]:
    """Rows of a decision with the column `split` in place of those that name the video."""
    for batch in batches:
        others = [name for name in batch.schema.names if name not in VIDEO_COLUMNS]
        yield batch.select(others).append_column(COLUMN, sides(video_ids(batch), fraction))
