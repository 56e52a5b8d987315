"""The files in which new scores of stored clips wait for a compaction: one for each source of a segment."""

import json
from collections.abc import Mapping, Sequence
from itertools import groupby

import pyarrow as pa

from curation.dataset.segment import parquet_bytes
from curation.dataset.storage import Storage


def write_scored(
    storage: Storage, name: str, rows: pa.Table, source_ids: Sequence[str], timings: Mapping[str, float]
) -> None:
    """`name`: of the first source's file, with that source's id in it. The timings are divided by number of clips."""
    start = 0
    for source, clips in groupby(source_ids):
        some = rows.slice(start, len(list(clips)))
        spent = {key: seconds * some.num_rows / rows.num_rows for key, seconds in timings.items()}
        some = some.replace_schema_metadata({"timings": json.dumps(spent)})
        storage.write(name.replace(source_ids[0], source, 1) if start else name, parquet_bytes(some))
        start += some.num_rows
