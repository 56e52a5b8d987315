"""New scores wait in `clips/.scored-*.parquet`, which no reader looks at, until a compaction puts them into the rows.

What a killed run has measured, the next one puts there first.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.column_reader import naming_damage
from curation.dataset.schema import SOURCES, add_timings, conformed, merged_schema
from curation.dataset.segment import parquet_bytes
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from pipelines.catalog.dataset import SCORED, Dataset
from pipelines.catalog.rows.corrected_scores import add_scores, of_corrected_clips
from pipelines.catalog.tables.change import new_values
from pipelines.catalog.tables.spill import insert, spilling
from pipelines.catalog.transaction import transaction
from pipelines.store.commit import compact, compact_sources
from pipelines.store.dependents import without_outdated
from workers.tasks import each

_FILES_AT_ONCE = 256  # of one task


class _Survey(NamedTuple):
    """What must be known of waiting files before a row is written.

    Attributes:
        columns: by name, so that every file of `clips/` gets them.
        spent: of each file, its CPU time by column of `sources/`.
        corrected: the scores of corrected clips, which have no row.
    """

    columns: dict[str, pa.Field]
    spent: dict[str, dict[str, float]]
    corrected: list[pa.Table]


def take_in(dataset: Dataset) -> None:
    """Put the scores that wait in files of their own into the clips' rows, all or none."""
    files = [name for name in dataset.storage.list("clips") if name.startswith(SCORED)]
    if not files:
        return
    root, columns = dataset.storage.uri, dict[str, pa.Field]()
    spent: dict[str, dict[str, float]] = {}
    calls = ((root, files[start : start + _FILES_AT_ONCE]) for start in range(0, len(files), _FILES_AT_ONCE))
    for survey in each(_survey, calls):
        columns |= survey.columns
        spent |= survey.spent
        for scored in filter(len, survey.corrected):
            with transaction(dataset):  # a correction writes the same file
                add_scores(dataset, scored)
    con = spilling()
    insert(con, "new_values", pa.table({"source_id": list(map(_source_of, files)), "file": files}))
    compact(dataset, new_values(con, partial(_with_scores, root), list(columns.values())), spent=files)
    _add_times(dataset, spent)


def _survey(root: str, files: list[str]) -> _Survey:
    tables = _read(root, files)
    timings = (json.loads((table.schema.metadata or {}).get(b"timings", b"{}")) for table in tables)
    survey = _Survey({}, dict(zip(files, timings, strict=True)), [])
    for scored in _by_columns(tables):
        survey.columns.update({field.name: field for field in scored.schema})
        survey.corrected.append(of_corrected_clips(scored))
    return survey


def _with_scores(root: str, waiting: pa.Table, clips: pa.Table) -> pa.Table:
    for scored in _by_columns(_read(root, sorted(waiting["file"].to_pylist()))):
        clips = _replaced(clips, scored)
    return clips


def _read(root: str, files: list[str]) -> Sequence[pa.Table]:
    storage = Storage(root)

    def read(name: str) -> pa.Table:
        data = arrow_file(storage.read(f"clips/{name}"))
        with naming_damage(storage.url(f"clips/{name}")):
            return pq.ParquetFile(data).read(use_threads=False)

    return storage.each(read, files)


def _by_columns(tables: Iterable[pa.Table]) -> list[pa.Table]:
    """Concatenate the tables that have the same columns."""
    groups = defaultdict(list)
    for table in tables:
        groups[tuple(table.column_names)].append(table)
    return [pa.concat_tables(group) for group in groups.values()]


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
