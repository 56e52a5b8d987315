"""A dataset part by part: each compacted file of `clips/` is one part, and one task. So are the small files of a
running job, a few hundred together.

    for kept in over_parts(count_kept, clip_parts(dataset), threshold, step="counting"):
        ...

A part has whole rows, but not always whole videos: the last video of a file may continue in the next one.
"""

import tempfile
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.column_reader import check_version, open_columns
from curation.storage.storage import Storage
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import Dataset, is_compacted, is_segment
from pipelines.catalog.rows.corrected_rows import CorrectedRows, Row
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.tables.read import read_batches
from pipelines.catalog.tables.spill import current_source_files
from pipelines.catalog.tables.sql import connect, open_sources
from pipelines.catalog.tables.tasks import over_parts

SMALL_FILES = 8
"""A table with up to so many compacted files, a million rows, has its decisions in one file each, and no cache."""
_SEGMENTS_PER_PART = 256
_UNCOMMITTED = """
    SELECT part, list_sort(list(source_id)) FROM stored
    ANTI JOIN (FROM sources WHERE status = 'ok') USING (source_id) GROUP BY part
"""


@dataclass(frozen=True)
class ClipPart:
    """One file of `clips/`, or several small ones. It holds no rows, so it can be sent to a task.

    Attributes:
        root: of the dataset.
        schema: of all clips of the dataset.
        corrections: the dataset's, if they change this part.
        more: the files after `name`.
        uncommitted: the ids of the sources whose rows in these files do not count.
    """

    root: str
    name: str
    schema: pa.Schema
    corrections: CorrectedRows | None = None
    more: tuple[str, ...] = ()
    uncommitted: tuple[str, ...] = ()

    @property
    def names(self) -> tuple[str, ...]:
        """All its files."""
        return (self.name, *self.more)

    @property
    def is_as_stored(self) -> bool:
        """Whether its rows are those of one compacted file."""
        return is_compacted(self.name) and not (self.corrections or self.uncommitted)

    def read(self, columns: Sequence[str], encoded: Collection[str] = ()) -> pa.Table:
        """These columns, with the corrections applied. Nothing else is read, also on a store. Raises SchemaError.

        `encoded`: text columns with few values, which may be given as dictionaries. That is several times as fast.
        """
        storage = Storage(self.root)
        if self.is_as_stored:
            return self._read_file(storage, columns, encoded, self.name)
        read = partial(self._read_file, storage, [*columns, "clip_id", "source_id"], ())
        return self._current(pa.concat_tables(storage.each(read, self.names)).combine_chunks(), columns)

    def take(self, rows: np.ndarray, columns: Sequence[str]) -> pa.Table:
        """Return these columns of some ascending rows. Of a compacted file, only their row groups are read."""
        if is_segment(self.name):
            return self.read(columns).take(rows)
        if not (self.corrections or self.uncommitted):
            return self._stored_rows(rows, columns)
        ids = self.read(["clip_id"])["clip_id"].take(rows)
        needed = self.corrections.made_of(ids) if self.corrections else ids
        stored_ids = self._read_file(Storage(self.root), ["clip_id"], (), self.name)["clip_id"]
        stored = self._stored_rows(np.flatnonzero(pc.is_in(stored_ids, needed)), [*columns, "clip_id", "source_id"])
        table = self._current(stored, [*columns, "clip_id"])
        return table.take(pc.index_in(ids, table["clip_id"])).select(list(dict.fromkeys(columns)))

    def _stored_rows(self, rows: np.ndarray, columns: Sequence[str]) -> pa.Table:
        with open_columns(Storage(self.root), f"clips/{self.name}") as file:
            return file.take(rows, columns, self.schema)

    def batches(self, columns: Sequence[str]) -> Iterator[pa.Table]:
        """Yield the same rows a few thousand at a time, for columns that may be wide."""
        if is_segment(self.name):  # a few hundred segments are no more than that
            yield self.read(columns)
            return
        for table in read_batches(Storage(self.root), self.names, [*columns, "clip_id", "source_id"], self.schema):
            yield self._current(table, columns)

    def _current(self, table: pa.Table, columns: Sequence[str]) -> pa.Table:
        if self.uncommitted:
            table = table.filter(~pc.field("source_id").isin(self.uncommitted))
        if self.corrections:
            table = self.corrections.applied(table)
        return table.select(list(dict.fromkeys(columns)))

    def _read_file(self, storage: Storage, columns: Sequence[str], encoded: Collection[str], name: str) -> pa.Table:
        with open_columns(storage, f"clips/{name}", download=is_segment(name)) as file:
            check_version(file.stored.metadata, storage.path(f"clips/{name}"))
            return file.read(columns, self.schema, encoded)


def is_large_table(files: int) -> bool:
    """Whether a table that has, or will have, so many compacted files is large."""
    return files > SMALL_FILES


def is_large(dataset: Dataset) -> bool:
    """Whether the dataset has more than `SMALL_FILES`. The files of a running job do not count."""
    return is_large_table(sum(not is_segment(name) for name in dataset.part_files("clips")))


@as_listed()
def clip_parts(dataset: Dataset, edits: Edits | None = None) -> list[ClipPart]:
    """The parts that have the clips of the committed sources, in order: the compacted files first."""
    parts = _committed_parts(dataset)
    if not (corrections := CorrectedRows(dataset, edits)):
        return parts
    changed = over_parts(_is_corrected, parts, corrections, step="finding corrected clips")
    return [replace(part, corrections=corrections) if yes else part for part, yes in zip(parts, changed, strict=True)]


def stored_clips(dataset: Dataset, columns: Sequence[str]) -> Iterator[pa.Table]:
    """Yield these columns of all committed clips in batches, without the corrections."""
    for part in _committed_parts(dataset):
        yield from part.batches(columns)


def _stored_parts(dataset: Dataset) -> list[ClipPart]:
    names = dataset.part_files("clips")
    schema = dataset.clip_schema()
    groups = [[name] for name in names if not is_segment(name)]
    segments = list(filter(is_segment, names))
    groups += [segments[start : start + _SEGMENTS_PER_PART] for start in range(0, len(segments), _SEGMENTS_PER_PART)]
    return [ClipPart(dataset.storage.uri, first, schema, more=tuple(more)) for first, *more in groups]


def _committed_parts(dataset: Dataset) -> list[ClipPart]:
    """The sources are read before the clips are listed: a job commits a source when all its files are there."""
    if all(map(is_compacted, [*dataset.part_files("sources"), *dataset.part_files("clips")])):
        return _stored_parts(dataset)
    with tempfile.TemporaryDirectory(prefix="clipmill-") as folder, connect() as con:
        open_sources(con, current_source_files(dataset, folder))
        parts = _stored_parts(dataset)
        con.execute("CREATE TABLE stored (source_id VARCHAR, part INTEGER)")
        for number, ids in enumerate(over_parts(_source_ids, parts, step="finding committed clips")):
            con.register("ids", ids)
            con.execute(f"INSERT INTO stored SELECT source_id, {number} FROM ids")
        uncommitted = dict(con.execute(_UNCOMMITTED).fetchall())
    return [replace(part, uncommitted=tuple(uncommitted.get(number, ()))) for number, part in enumerate(parts)]


def _source_ids(part: ClipPart) -> pa.Table:
    return pa.table({"source_id": pc.unique(part.read(["source_id"])["source_id"])})


def _is_corrected(part: ClipPart, corrections: CorrectedRows) -> bool:
    return corrections.changes(part.read(["clip_id"])["clip_id"])


def joined_parts(parts: Iterable[ClipPart]) -> Sequence[tuple[str, Row]]:
    """As `Snapshot.joined_parts`."""
    return next((part.corrections.joined_parts for part in parts if part.corrections), [])
