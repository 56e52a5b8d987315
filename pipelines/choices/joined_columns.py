"""Store columns that were computed elsewhere with a dataset's clips.

They are written into `clips/` by a compaction, so every reader sees them, and later jobs carry them along. A trimmed,
split or joined clip has no row there, and gets its values in `edits/columns.parquet`.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.job_inputs import texts_without_passwords
from curation.lists.numbers import EXACT_FLOATS
from curation.plural import plural
from curation.rules.columns import BUILT_IN, RESERVED, filterable, is_joined
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.rows.corrected_columns import fitting, read_column_values, write_column_values
from pipelines.catalog.rows.corrected_rows import CorrectedRows
from pipelines.catalog.rows.journal import FOOTAGE, Edits, conflict_warnings
from pipelines.catalog.rows.parts import stored_clips
from pipelines.catalog.tables.change import Change, Complete, FileContents, unchanged
from pipelines.catalog.tables.spill import enough_room, insert, number, of_sources, spilling
from pipelines.choices.clip_changes import changing, follow_held
from pipelines.store.commit import compact
from pipelines.store.dependents import differing, score_inputs, without_outdated

JOINED_HERE = "edits/joined.json"
_ROWS_AT_ONCE = 16_384
_MOST_COLUMNS = 4096  # with clip_id; every file of the dataset gets them all
_LISTED_TWICE = "SELECT clip_id FROM given GROUP BY clip_id HAVING count(*) > 1 LIMIT 1"
# Only the numbers of the table's rows are sorted: DuckDB cannot sort long texts in little memory.
_LISTED = """
    CREATE TABLE listed AS
    SELECT source_id, _row FROM given JOIN clips USING (clip_id) ORDER BY source_id;
    DROP TABLE clips
"""
_VALUES = "FROM given WHERE _row BETWEEN ? AND ? AND _row IN (SELECT _row FROM wanted)"


@dataclass(frozen=True)
class Joined:
    """The columns that were written, and how the table's rows matched the dataset's clips."""

    columns: tuple[str, ...]
    matched: int
    clips: int
    unknown: int  # rows whose clip_id the dataset does not have
    cleared: dict[str, int]  # by custom score, the clips whose value was computed from one that is now replaced
    rounded: tuple[str, ...] = ()  # columns of floats that are too large to tell neighbouring ids apart
    captions: int | None = None  # the clips that got one; None if the table has no captions

    def warnings(self) -> list[str]:
        """A line for each score that has to be computed again, and for each column that may have lost digits."""
        way_out = "if these are ids, join them as 64-bit integers or as text"
        lines = [f"{name} has floats of 16 or more digits, which are rounded; {way_out}" for name in self.rounded]
        return lines + [
            f"{name} is cleared in {plural(clips, 'clip')}, as its input has changed; run its scorer again"
            for name, clips in self.cleared.items()
        ]


def columns_joined_here(merged: Dataset) -> set[str]:
    """Return the columns that were joined to a merged dataset itself, and not only to its parts."""
    if not merged.storage.exists(JOINED_HERE):
        return set()
    return set(merged.read_record(JOINED_HERE, "delete it, and join those columns again", list))


def follow_footage(dataset: Dataset) -> list[str]:
    """Give the clips that a job has stored the choices about their frames. Returns warnings.

    The caller holds the job's lock.
    """
    conflicts = follow_held(dataset)
    store_corrected_columns(dataset)
    return conflict_warnings(conflicts)


def store_corrected_columns(dataset: Dataset) -> None:
    """Move the values that have followed the footage to stored clips into their rows. The caller has the job's lock."""
    values = read_column_values(dataset)
    if not values:
        return
    edits, schema = Edits(dataset).refresh(), dataset.clip_schema()
    for name in sorted({name for its in values.values() for name in its}):
        listed = {clip_id: its[name] for clip_id, its in values.items() if name in its}
        if name in schema.names and all(edits.value(FOOTAGE, clip_id) for clip_id in listed):
            continue
        # The column is gone if all of the dataset's clips were replaced.
        example = next((value for value in listed.values() if value is not None), "")
        field = schema.field(name) if name in schema.names else pa.field(name, pa.scalar(example).type)
        column = pa.array([fitting(value, field.type) for value in listed.values()], field.type)
        table = pa.table({"clip_id": list(listed)}).append_column(field, column)
        write_columns(dataset, table, lambda *_: None)


def write_columns(dataset: Dataset, table: pa.Table | pa.RecordBatchReader, show: Callable[[int, int], None]) -> Joined:
    """Give the clips that a table lists its other columns. Raises DatasetError."""
    with enough_room(DatasetError):
        return JoinedTable(dataset, table).write(show)


class JoinedTable:
    """A table that is matched with a dataset's clips. DuckDB holds both, and spills to disk. Raises DatasetError."""

    def __init__(self, dataset: Dataset, table: pa.Table | pa.RecordBatchReader) -> None:
        self._dataset, self._schema, self._con = dataset, dataset.clip_schema(), spilling()
        self._names = [name for name in table.schema.names if name != "clip_id"]
        self._earlier = [name for name in self._names if name in self._schema.names]
        given = self._load_table(table)
        corrected = self._load_clips()
        self._matched = number(
            self._con, "SELECT count(*) FROM clips SEMI JOIN given USING (clip_id) WHERE _is_current"
        )
        if not self._matched:
            ((rows, example),) = self._con.execute("SELECT count(*), first(clip_id) FROM given").fetchall()
            raise DatasetError(f"{dataset} has none of the table's {rows} clip ids, such as {example!r}")
        self._fields = [self._stored_field(given.field(name), table.schema.field(name)) for name in self._names]
        self._corrected = _with_values(self._fields, self.rows_of(corrected["clip_id"]), corrected)

    def rows_of(self, clip_ids: pa.Array | pa.ChunkedArray) -> pa.Table:
        """Return the table's rows about these clips."""
        self._con.register("asked", pa.table({"clip_id": clip_ids}))
        return self._con.sql("SELECT * EXCLUDE (_row) FROM given SEMI JOIN asked USING (clip_id)").to_arrow_table()

    def write(self, show: Callable[[int, int], None]) -> Joined:
        """Write the files whose clips are listed, or all if a column is new."""
        con, dataset = self._con, self._dataset
        clips = number(con, "SELECT count_if(_is_current) FROM clips")
        unknown = number(con, "SELECT count(*) FROM given") - self._matched
        con.execute(_LISTED)
        before = self._dependent_scores()
        compact(dataset, Change(self._for_file, self._fields), show=show)
        _write_corrected(dataset, self._corrected, self._names)
        cleared = dict(before - self._dependent_scores())
        return Joined(tuple(self._names), self._matched, clips, unknown, cleared, self._rounded_columns())

    def _rounded_columns(self) -> tuple[str, ...]:
        """pandas makes floats of integers beside a missing value."""
        floats = [field.name for field in self._fields if pa.types.is_floating(field.type)]
        sql = 'SELECT count(*) FROM given WHERE isfinite("{0}"::DOUBLE) AND abs("{0}"::DOUBLE) >= {1}'
        return tuple(name for name in floats if number(self._con, sql.format(name, EXACT_FLOATS)))

    def _for_file(self, contents: FileContents) -> Complete:
        """A corrected clip's stored row takes the value that the clip has now, also if the table does not list it."""
        wanted = of_sources(self._con, "listed", contents.sources)
        corrected = self._corrected.filter(pc.is_in(self._corrected["source_id"], contents.sources))
        if not (len(wanted) or len(corrected) or self._is_retyped()):
            return unchanged
        self._con.register("wanted", wanted)
        ends = pc.min_max(wanted["_row"]).as_py()
        given = self._con.sql(_VALUES, params=[ends["min"], ends["max"]]).to_arrow_table(_ROWS_AT_ONCE)
        columns = {field.name: _converted(given[field.name], field) for field in self._fields}
        values = pa.table({"clip_id": given["clip_id"]} | columns)
        return partial(_joined, self._fields, pa.concat_tables([values, corrected.select(values.column_names)]))

    def _load_table(self, table: pa.Table | pa.RecordBatchReader) -> pa.Schema:
        """Create the table `given`, and return its types."""
        batches = filter(len, table.to_reader(_ROWS_AT_ONCE) if isinstance(table, pa.Table) else table)
        first = next(batches, table.schema.empty_table())
        check_shape(first, batches)
        _check_names(self._names, self._schema)
        start = 0  # a user's column may hide DuckDB's own `rowid`, so the rows get numbers of ours
        for batch in chain([first], batches):
            ids = _scalars("clip_id", batch["clip_id"]).cast(pa.string())
            rows = pa.table({"clip_id": ids} | {name: _scalars(name, batch[name]) for name in self._names})
            insert(self._con, "given", rows.append_column("_row", pa.array(start + np.arange(len(rows)))))
            start += len(rows)
        if twice := self._con.execute(_LISTED_TWICE).fetchall():
            raise listed_twice(twice[0][0])
        return rows.schema

    def _load_clips(self) -> pa.Table:
        """Create the table `clips`, which says of each earlier column whether a clip has a value in it.

        Returns the corrected clips with those values.
        """
        columns, corrections = ["clip_id", "source_id", *self._earlier], CorrectedRows(self._dataset)
        corrected_ids, corrected = pa.array(corrections.stored_ids, pa.string()), []
        for stored in chain([self._schema.empty_table().select(columns)], stored_clips(self._dataset, columns)):
            current = corrections.applied(stored)
            self._insert_clips(current, is_current=True)
            if corrections:
                is_replaced = pc.invert(pc.is_in(stored["clip_id"], current["clip_id"]))
                self._insert_clips(stored.filter(is_replaced), is_current=False)
            corrected.append(current.filter(pc.is_in(current["clip_id"], corrected_ids)))
        return pa.concat_tables(corrected)

    def _insert_clips(self, clips: pa.Table, *, is_current: bool) -> None:
        columns = {name: clips[name] for name in ("clip_id", "source_id")}
        columns |= {name: clips[name].is_valid() for name in self._earlier}
        insert(self._con, "clips", pa.table(columns | {"_is_current": pa.repeat(is_current, len(clips))}))

    def _stored_field(self, given: pa.Field, original: pa.Field) -> pa.Field:
        """Return a column's field. Its type also holds the earlier values of the clips that are not listed."""
        name, kind = given.name, given.type
        staying = f'SELECT count_if("{name}") FROM clips ANTI JOIN given USING (clip_id)'
        if name in self._earlier and number(self._con, staying):
            earlier = self._schema.field(name).type
            try:
                kind = pc.if_else(True, pa.nulls(1, kind), pa.nulls(1, earlier)).type
            except pa.ArrowException:
                raise DatasetError(
                    f"column {name!r} holds {kind}, but {earlier} in the dataset; list every clip, or rename it"
                ) from None
        about = {key: text for key, text in (original.metadata or {}).items() if key in (b"doc", b"unit")}
        return pa.field(name, kind, metadata=about)

    def _is_retyped(self) -> bool:
        earlier = (field for field in self._fields if field.name in self._earlier)
        return any(field.type != self._schema.field(field.name).type for field in earlier)

    def _dependent_scores(self) -> Counter[str]:
        """Count the clips that have each score that is computed from other columns."""
        scores = list(score_inputs(self._schema)) if self._earlier else []
        counts = Counter[str]()
        for clips in stored_clips(self._dataset, [f"{name}_model" for name in scores]) if scores else ():
            counts.update({name: pc.count(clips[f"{name}_model"]).as_py() for name in scores})
        return counts


def _joined(fields: Sequence[pa.Field], values: pa.Table, clips: pa.Table) -> pa.Table:
    """Give a batch its values, and clear the scores that were computed from the former ones."""
    joined = _with_values(fields, values.filter(pc.is_in(values["clip_id"], clips["clip_id"])), clips)
    earlier = (field.name for field in fields if field.name in clips.column_names)
    return without_outdated(joined, {name: differing(clips[name], joined[name]) for name in earlier})


def _with_values(fields: Sequence[pa.Field], values: pa.Table, clips: pa.Table) -> pa.Table:
    """Set these columns in the clips that `values` lists. The others keep those of an earlier join."""
    rows = pc.index_in(clips["clip_id"], values["clip_id"])
    for field in fields:
        column = _converted(values[field.name].take(rows), field)
        if field.name in clips.column_names:
            earlier = pc.if_else(rows.is_valid(), None, clips[field.name])
            column = pc.coalesce(_converted(earlier, field), column)
            clips = clips.drop_columns(field.name)
        clips = clips.append_column(field, column)
    return clips


def _converted(values: pa.ChunkedArray, field: pa.Field) -> pa.ChunkedArray:
    try:
        return values.cast(field.type)
    except pa.ArrowInvalid as error:
        raise DatasetError(f"column {field.name!r}: {error}; list every clip, or rename it") from None


def _write_corrected(dataset: Dataset, clips: pa.Table, names: list[str]) -> None:
    """Store these columns for the clips that have no row of their own, and for no others."""
    with changing(dataset) as catalog:
        (footages,) = catalog.edits.refresh().values(FOOTAGE)
        before = read_column_values(dataset)
        values = {key: {name: its[name] for name in its.keys() - set(names)} for key, its in before.items()}
        for row in clips.filter(pc.is_in(clips["clip_id"], pa.array(footages, pa.string()))).to_pylist():
            values.setdefault(row["clip_id"], {}).update({name: row[name] for name in names})
        write_column_values(dataset, values)


def check_shape(first: pa.Table | pa.RecordBatch, rest: Iterable[pa.RecordBatch] = ()) -> None:
    if first.num_columns > _MOST_COLUMNS:
        raise DatasetError(f"the table has more than the limit of {_MOST_COLUMNS:,} columns; join those that you need")
    if first.column_names.count("clip_id") != 1 or first.num_columns < 2 or not first.num_rows:
        has = f"{plural(first.num_rows + sum(map(len, rest)), 'row')} and the columns {', '.join(first.column_names)}"
        raise DatasetError(f"the table needs rows with clip_id and at least one more column; it has {has}")


def listed_twice(clip_id: str | None) -> DatasetError:
    return DatasetError(f"clip_id {clip_id!r} is in the table more than once; keep one row per clip")


def _check_names(names: list[str], schema: pa.Schema) -> None:
    joined = {each.name for each in filterable(schema) if is_joined(each)}
    built_in = [each.column for each in BUILT_IN.values()]
    taken = {name.lower() for name in (*schema.names, *built_in, *RESERVED)}  # SQL ignores case
    for name in names:
        if not re.fullmatch(r"[A-Za-z][A-Za-z0-9_]*", name) or name.endswith(("_error", "_model")):
            raise DatasetError(
                f"column {name!r}: rename it; a name starts with a letter, has letters, digits and _, and does not end "
                "in _error or _model"
            )
        if name.lower() in taken and name not in joined:
            raise DatasetError(f"column {name!r}: this name is in use; rename the column or leave it out")
        taken.add(name.lower())
        joined.discard(name)


def _scalars(name: str, values: pa.ChunkedArray) -> pa.ChunkedArray:
    """The column in one of the types that every reader of a dataset takes. Dates and times become ISO text."""
    kind, types = values.type.value_type if pa.types.is_dictionary(values.type) else values.type, pa.types
    try:
        if kind in (pa.bool_(), pa.float32()):
            return values.cast(kind)
        if types.is_integer(kind) or (types.is_decimal(kind) and kind.scale == 0):
            return values.cast(pa.int64())
        if types.is_floating(kind) or types.is_decimal(kind):
            return values.cast(pa.float64())
        if kind in (pa.string(), pa.large_string(), pa.string_view()) or types.is_temporal(kind):
            return texts_without_passwords(values.cast(pa.string()))
    except pa.ArrowException as error:
        raise DatasetError(f"column {name!r}: {error}; convert it to text") from None
    raise DatasetError(f"column {name!r} holds {kind}; only numbers, text and booleans can be joined: leave it out")
