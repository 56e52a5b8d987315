"""New scores wait in `clips/.scored-*.parquet`, which no reader looks at, until a compaction puts them into the rows.

What a killed run has measured, the next one puts there first.
"""

import json
from collections import Counter, defaultdict

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.extra_columns import conformed, merged_schema
from curation.dataset.schema import SOURCES
from curation.dataset.segment import parquet_bytes
from curation.dataset.timings import add_timings
from pipelines.catalog.dataset import SCORED, Dataset
from pipelines.catalog.rows.corrected_scores import add_scores
from pipelines.job.store._dependent_scores import without_outdated
from pipelines.job.store.commit import compact, compact_sources


def take_in(dataset: Dataset) -> None:
    """Put the scores that wait in files of their own into the clips' rows, all or none."""
    files = [name for name in dataset.storage.list("clips") if name.startswith(SCORED)]
    if not files:
        return
    of_source = defaultdict(list)
    for name in files:
        of_source[_source_of(name)].append(name)
    spent: dict[str, dict[str, float]] = {}  # of each file, processor seconds by column of sources/

    def complete(clips: pa.Table) -> pa.Table:
        by_columns: dict[tuple[str, ...], list[pa.Table]] = {}
        for source_id in pc.unique(clips["source_id"]).to_pylist():
            for name in of_source.get(source_id, ()):
                table = dataset.read_table(f"clips/{name}")
                spent[name] = json.loads((table.schema.metadata or {}).get(b"timings", b"{}"))
                by_columns.setdefault(tuple(table.column_names), []).append(table)
        for tables in by_columns.values():
            scored = pa.concat_tables(tables)
            add_scores(dataset, scored)
            clips = _replaced(clips, scored)
        return clips

    compact(dataset, complete, spent=files)
    _add_times(dataset, spent)


def _source_of(name: str) -> str:
    return name.removeprefix(SCORED).partition("-")[0]


def _add_times(dataset: Dataset, spent: dict[str, dict[str, float]]) -> None:
    """Add what the scores have cost to the rows of their sources. (A kill before this loses the measurement.)"""
    by_source: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for name, seconds in spent.items():
        by_source[_source_of(name)].update(seconds)
    scored = pc.field("source_id").isin(pa.array(by_source, pa.string()))
    for number, table in enumerate(dataset.source_parts(SOURCES.names)):  # compacted: one row for each source
        rows = table.filter(scored).to_pylist()
        for row in rows:
            add_timings(row, by_source[row["source_id"]])
        if rows:  # as a job writes its sources
            data = parquet_bytes(pa.Table.from_pylist(rows, SOURCES))
            dataset.storage.write(f"sources/part-live-{number:06d}.parquet", data)
    compact_sources(dataset)


def _replaced(clips: pa.Table, scored: pa.Table) -> pa.Table:
    """The clips with the columns of `scored` in the rows that it has, by `clip_id`."""
    clips = conformed(clips, merged_schema([clips.schema, scored.schema]))
    found = pc.index_in(clips["clip_id"], value_set=scored["clip_id"].combine_chunks())
    places = pc.if_else(pc.is_valid(found), pc.add(found, clips.num_rows), pa.array(range(clips.num_rows), pa.int32()))
    for name in scored.column_names[1:]:
        both = pa.chunked_array([*clips[name].chunks, *scored[name].chunks], clips.field(name).type)
        clips = clips.set_column(clips.schema.get_field_index(name), clips.field(name), both.take(places))
    return without_outdated(clips, dict.fromkeys(scored.column_names[1:], np.asarray(pc.is_valid(found))))
