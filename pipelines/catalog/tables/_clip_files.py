"""Stage the files of `clips/` that change. One task streams each of them, a few thousand rows at a time."""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain, starmap
from typing import NamedTuple

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.column_reader import open_columns
from curation.dataset.column_writer import BATCH_ROWS
from curation.dataset.schema import CLIPS, conformed, merged_schema
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset, is_compacted
from pipelines.catalog.tables.change import Change, Complete, FileContents, ShowClips, media_of, unchanged
from pipelines.catalog.tables.commit import stage_file
from pipelines.catalog.tables.files import adds_to_source, is_written_by_job, source_of
from pipelines.catalog.tables.layout import FilePlan, Layout, PlannedFile
from pipelines.catalog.tables.spill import insert, number, of_sources
from pipelines.catalog.tables.tasks import over_parts, wide_tasks
from workers.tasks import each

_SEGMENTS_AT_ONCE = 64
_IN_ORDER = [("source_id", "ascending"), ("start_pts", "ascending")]

# Segments of a source that is stored already are those of a copy that was recognised only after it was read.
# A segment's rows are not counted, so the first one of a video stands for all its clips.
_KEPT = """
    CREATE TABLE kept AS
    SELECT file, source_id AS key, size FROM stored SEMI JOIN committed USING (source_id)
    UNION ALL
    SELECT file, source_id, if(file = min(file) OVER (PARTITION BY source_id), clips, 0)
    FROM segments JOIN committed USING (source_id) ANTI JOIN stored USING (source_id)
    UNION ALL
    SELECT file, source_id, 0
    FROM segments SEMI JOIN committed USING (source_id) SEMI JOIN stored USING (source_id) WHERE is_addition;
    DROP TABLE stored;
    DROP TABLE segments
"""
_DELETE_REPEATED = "DELETE FROM stored WHERE file = $1 AND source_id IN (SELECT source_id FROM stored WHERE file < $2)"


class OtherColumns(Exception):
    """A segment has columns that the compaction does not know of."""


class StagedClips(NamedTuple):
    """The files that the table is to have, also those that stay; the tars that their rows point to; and a hash of
    each new file."""

    names: list[str]
    media: set[str]
    digests: dict[str, str]


class _Stored(NamedTuple):
    """A compacted file's number of videos, its tars, and whether it has all columns of the dataset."""

    videos: int
    media: frozenset[str]
    is_current: bool


class _Schemas(NamedTuple):
    """The dataset's columns today, and those that a change adds or redefines."""

    today: pa.Schema
    changed: pa.Schema


class _Written(NamedTuple):
    """A staged file, its number of rows, the tars that they point to, and its hash."""

    name: str
    rows: int
    media: set[str]
    digest: str


class _Progress:
    """Adds up the finished rows of the files, which several threads write."""

    def __init__(self, clips: int, show: ShowClips) -> None:
        self._clips, self._show = clips, show
        self._rows: dict[str, int] = {}
        self._lock = threading.Lock()

    def note(self, name: str, rows: int) -> None:
        with self._lock:
            if self._rows.get(name, 0) != rows:
                self._rows[name] = rows
                self._show(min(sum(self._rows.values()), self._clips), self._clips)


def stage_clips(
    dataset: Dataset,
    con: duckdb.DuckDBPyConnection,
    change: Change,
    layout: Layout,
    trusts_schema: bool,
    show: ShowClips,
) -> StagedClips:
    """Write the files that change under their staged names.

    Args:
        con: that of `SourceFiles`.
        trusts_schema: take one segment's columns for those of all, and raise OtherColumns if that was wrong.
    """
    opened, segments = _divide_files(dataset, con)
    described = opened + (segments[:1] if trusts_schema else segments)
    schemas = _Schemas(dataset.clip_schema(described), pa.schema(change.columns))
    stored = _find_kept(dataset, con, opened, segments, merged_schema(schemas))
    plan = FilePlan(con, opened + segments, layout)
    staged, progress = StagedClips(plan.names, set(), {}), _Progress(number(con, "SELECT sum(size) FROM kept"), show)

    def calls() -> Iterator[tuple[str, PlannedFile, _Schemas, Complete]]:
        for file in map(plan.file, plan.names):
            complete = change.for_file(_contents(file, stored))
            if complete is unchanged and _is_as_stored(file, stored):
                staged.media.update(stored[file.name].media)
                progress.note(file.name, file.rows)
            else:
                yield dataset.storage.uri, file, schemas, complete

    write_here = partial(_write_file, progress=progress)
    results = wide_tasks(_write_file, calls(), write_here) if change.in_tasks else starmap(write_here, calls())
    for written in results:
        staged.media.update(written.media)
        staged.digests[written.name] = written.digest
        progress.note(written.name, written.rows)
    con.execute("DROP TABLE kept")
    return staged


def _divide_files(dataset: Dataset, con: duckdb.DuckDBPyConnection) -> tuple[list[str], list[str]]:
    """Return the files that must be opened to know their videos, and the segments, whose names tell theirs.

    The former are the compacted ones, and then any that another program has named.
    """
    names = dataset.part_files("clips")
    unusual = [name for name in names if not is_compacted(name) and not is_written_by_job(name)]
    if unusual:
        known = set(of_sources(con, "committed", pa.array(map(source_of, unusual)))["source_id"].to_pylist())
        unusual = [name for name in unusual if source_of(name) not in known]
    opened = [*filter(is_compacted, names), *unusual]
    return opened, sorted(set(names).difference(opened))


def _find_kept(
    dataset: Dataset, con: duckdb.DuckDBPyConnection, opened: list[str], segments: list[str], schema: pa.Schema
) -> dict[str, _Stored]:
    """Create the table `kept` for `FilePlan`, and describe the `opened` files."""
    con.execute("CREATE TABLE stored (source_id VARCHAR, size BIGINT, file INTEGER)")
    stored = {}
    found = over_parts(_describe, opened, dataset.storage.uri, schema, step="reading clips")
    for index, (sizes, description) in enumerate(found):
        insert(con, "stored", sizes, file=index)
        if not is_compacted(opened[index]):  # it may be a copy of a compacted file
            con.execute(_DELETE_REPEATED, [index, sum(map(is_compacted, opened))])
        stored[opened[index]] = description
    columns = {
        "file": np.arange(len(segments), dtype=np.int32) + len(opened),
        "source_id": pa.array(map(source_of, segments), pa.large_string()),
        "is_addition": pa.array(map(adds_to_source, segments), pa.bool_()),
    }
    insert(con, "segments", pa.table(columns))
    con.execute(_KEPT)
    return stored


def _describe(name: str, root: str, schema: pa.Schema) -> tuple[pa.Table, _Stored]:
    """Return the number of rows of each video in a file, and its description."""
    with open_columns(Storage(root), f"clips/{name}") as file:
        clips = file.read(["source_id", "media_file"], CLIPS)
        is_current = _has_columns(file.stored, schema)
    sizes = pa.Table.from_struct_array(pc.value_counts(clips["source_id"]))
    return sizes, _Stored(len(sizes), media_of(clips), is_current)


def _has_columns(stored: pa.Schema, schema: pa.Schema) -> bool:
    """Compare two schemas. The metadata of an extra column defines it, while that of a built-in one is only text."""
    if stored.names != schema.names or stored.types != schema.types:
        return False
    extra = range(len(CLIPS), len(schema))
    return all((stored.field(index).metadata or {}) == (schema.field(index).metadata or {}) for index in extra)


def _contents(file: PlannedFile, stored: dict[str, _Stored]) -> FileContents:
    media, new_media = set[str](), set[str]()
    for name in file.inputs:
        if name in stored:
            media.update(stored[name].media)
        else:
            new_media.add(f"{name.removesuffix('.parquet')}.tar")
    return FileContents(file.pieces["key"].unique(), frozenset(media | new_media), frozenset(new_media))


def _is_as_stored(file: PlannedFile, stored: dict[str, _Stored]) -> bool:
    if file.inputs != [file.name]:
        return False
    return stored[file.name].is_current and stored[file.name].videos == len(file.pieces)


def _write_file(
    root: str, file: PlannedFile, schemas: _Schemas, complete: Complete, progress: _Progress | None = None
) -> _Written:
    storage, media = Storage(root), set[str]()

    def batches() -> Iterator[pa.Table]:
        rows = 0
        for stored in _merged_inputs(storage, file, schemas.today):
            clips = complete(stored)
            media.update(media_of(clips))
            yield conformed(clips, merged_schema([clips.schema, schemas.changed]))
            rows += len(clips)
            if progress and rows < file.rows:
                progress.note(file.name, rows)

    digest = stage_file(storage, "clips", file.name, batches())
    return _Written(file.name, file.rows, media, digest)


def _merged_inputs(storage: Storage, file: PlannedFile, schema: pa.Schema) -> Iterator[pa.Table]:
    """Yield the rows of a planned file in order, in at least one batch. A batch has whole videos."""
    sources: dict[str, list[str]] = defaultdict(list)
    for name, source_id in zip(file.pieces["file"].to_pylist(), file.pieces["key"].to_pylist(), strict=True):
        sources[name].append(source_id)
    cursors, segments = [], []
    for name, ids in sources.items():
        if ids == [source_of(name)]:
            segments.append(name)
        else:
            cursors.append(_Cursor(_read_videos(storage, name, pa.array(ids), schema)))
    cursors.append(_Cursor(_read_segments(storage, segments, schema)))
    batch_numbers = np.cumsum(file.pieces["size"].to_numpy()) // BATCH_ROWS
    last_sources = file.pieces["key"].take(np.flatnonzero(np.diff(batch_numbers))).to_pylist()
    for last in [*last_sources, None]:
        taken = [tables for cursor in cursors if (tables := cursor.take_through(last))]
        if len(taken) > 1:
            yield pa.concat_tables(chain.from_iterable(taken)).sort_by(_IN_ORDER)
        elif taken:
            yield pa.concat_tables(taken[0])
        elif last is None:
            yield schema.empty_table()


class _Cursor:
    """A position in batches of clips that are sorted by `source_id`."""

    def __init__(self, batches: Iterator[pa.Table]) -> None:
        self._batches = batches
        self._head = next(batches, None)

    def take_through(self, last: str | None) -> list[pa.Table]:
        """Return the next rows up to those of this source, or all the rest."""
        taken = []
        while self._head is not None:
            end = -1 if last is None else pc.index(pc.greater(self._head["source_id"], last), True).as_py()
            if end > 0:
                taken.append(self._head.slice(0, end))
                self._head = self._head.slice(end)
            if end >= 0:
                break
            taken.append(self._head)
            self._head = next(self._batches, None)
        return taken


def _read_videos(storage: Storage, name: str, sources: pa.Array, schema: pa.Schema) -> Iterator[pa.Table]:
    with open_columns(storage, f"clips/{name}") as file:
        is_wanted = pc.is_in(file.read(["source_id"], schema)["source_id"], sources)
        yield from file.batches((), schema, BATCH_ROWS, np.asarray(is_wanted))


def _read_segments(storage: Storage, names: Sequence[str], schema: pa.Schema) -> Iterator[pa.Table]:
    starts = range(0, len(names), _SEGMENTS_AT_ONCE)
    return each(_read_together, ((storage.uri, names[at : at + _SEGMENTS_AT_ONCE], schema) for at in starts))


def _read_together(root: str, names: Sequence[str], schema: pa.Schema) -> pa.Table:
    """A task, because a file of one segment takes longer to open than its source takes the driver otherwise."""
    storage, known = Storage(root), set(schema.names)

    def read(name: str) -> pa.Table:
        with open_columns(storage, f"clips/{name}", download=True) as file:
            if not known.issuperset(file.stored.names):
                raise OtherColumns(name)
            return file.read(file.stored.names, schema)

    tables = pa.concat_tables(storage.each(read, names), promote_options="default")
    return conformed(tables.combine_chunks(), schema)
