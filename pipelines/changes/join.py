"""Join columns that were computed elsewhere to a dataset's clips, by `clip_id`."""

import json
from collections.abc import Callable
from dataclasses import replace

import pyarrow as pa

from curation.dataset.parts import NAME as PARTS
from pipelines.catalog.dataset import Dataset, DatasetError, check_is_dataset
from pipelines.catalog.tables.spill import enough_room
from pipelines.catalog.transaction import transaction
from pipelines.changes.imported_captions import caption_columns, import_captions, other_columns
from pipelines.choices.footage.record import recorded_clips, restate
from pipelines.choices.footage.rule import COLUMN
from pipelines.choices.joined_columns import (
    JOINED_HERE,
    Joined,
    JoinedTable,
    columns_joined_here,
)
from pipelines.errors import Refused


def join(
    dataset: Dataset, table: pa.Table | pa.RecordBatchReader, show: Callable[[int, int], None] = lambda *_: None
) -> Joined:
    """Add the table's columns to the clips that it lists. Other clips keep what an earlier join gave them, or null.

    Its captions become manual ones. `show` is told how many clips of how many are written. An interrupted join
    changes no column.

    Raises:
        DatasetError: the table cannot be joined, or a job is writing to the dataset.
    """
    check_is_dataset(dataset)
    with_captions = None
    if caption_columns(table.schema):
        with_captions = table if isinstance(table, pa.Table) else table.read_all()
        table = other_columns(with_captions)
        if table.num_columns <= 1:
            return import_captions(dataset, with_captions)
    try:
        with transaction(dataset, tables=True), enough_room(DatasetError):
            joined = JoinedTable(dataset, table)
            captions = None if with_captions is None else import_captions(dataset, with_captions).captions
            done = replace(joined.write(show), captions=captions)
            listed = joined.rows_of(recorded_clips(dataset))["clip_id"]
            for name in done.columns:
                restate(dataset, COLUMN + name, listed)
            if dataset.storage.exists(PARTS):
                names = sorted(columns_joined_here(dataset).union(done.columns))
                dataset.storage.write(JOINED_HERE, json.dumps(names).encode())
            return done
    except Refused as error:
        raise DatasetError(str(error)) from None
