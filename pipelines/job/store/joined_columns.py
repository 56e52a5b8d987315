"""Store columns that were computed elsewhere with a dataset's clips.

They are written into `clips/` by a compaction, so every reader sees them, and later jobs carry them along. A trimmed,
split or joined clip has no row there, and gets its values in `edits/columns.parquet`.
"""

import json
import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.compute as pc

from curation.decisions.columns import BUILT_IN, RESERVED, filterable, is_joined
from pipelines.catalog.choices.clip_changes import changing, follow_held
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.rows.corrected_columns import fitting, read_column_values, write_column_values
from pipelines.catalog.rows.corrected_rows import CorrectedRows
from pipelines.catalog.rows.journal import FOOTAGE, Edits, conflict_warnings
from pipelines.job.store._dependent_scores import differing, without_outdated
from pipelines.job.store.commit import compact

JOINED_HERE = "edits/joined.json"


@dataclass(frozen=True)
class Joined:
    """The columns that were written, and how the table's rows matched the dataset's clips."""

    columns: tuple[str, ...]
    matched: int
    clips: int
    unknown: int  # rows whose clip_id the dataset does not have
    cleared: dict[str, int]  # by custom score, the clips whose value was computed from one that is now replaced

    def warnings(self) -> list[str]:
        """A line for each score that has to be computed again."""
        return [
            f"{name} is cleared in {clips} clips, as its input has changed; run its scorer again"
            for name, clips in self.cleared.items()
        ]


def columns_joined_here(merged: Dataset) -> set[str]:
    """Return the columns that were joined to a merged dataset itself, and not only to its parts."""
    return set(json.loads(merged.storage.read(JOINED_HERE))) if merged.storage.exists(JOINED_HERE) else set()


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


def write_columns(dataset: Dataset, table: pa.Table, show: Callable[[int, int], None]) -> Joined:
    ids, schema = listed_ids(table), dataset.clip_schema()
    names = [name for name in table.column_names if name != "clip_id"]
    _check_names(names, schema)
    stored = dataset.clips(["clip_id", *(name for name in names if name in schema.names)])
    current = CorrectedRows(dataset).applied(stored)
    matched = len(current) - pc.index_in(current["clip_id"], ids).null_count
    if not matched:
        raise DatasetError(f"{dataset} has none of the table's {len(ids)} clip ids, such as {ids[0].as_py()!r}")
    hidden = stored.filter(pc.invert(pc.is_in(stored["clip_id"], current["clip_id"])))
    clips = pa.concat_tables([current, hidden])
    rows = pc.index_in(clips["clip_id"], ids)
    values = {name: _merged(name, _scalars(name, table[name]).take(rows), rows.is_valid(), clips) for name in names}
    new, done = pa.table({"clip_id": clips["clip_id"], "source_id": clips["source_id"]} | values), 0
    models, cleared = [name for name in schema.names if name.endswith("_model")], Counter[str]()

    def complete(part: pa.Table) -> pa.Table:
        nonlocal done
        near = new.filter(pc.is_in(new["source_id"], pc.unique(part["source_id"])))
        near = near.take(pc.index_in(part["clip_id"], near["clip_id"]))
        changed = {name: differing(part[name], near[name]) for name in names if name in part.column_names}
        before, part = part, without_outdated(part, changed)
        cleared.update({name: part[name].null_count - before[name].null_count for name in models})
        part = part.select([name for name in part.column_names if name not in names])
        for name in names:
            about = {key: text for key, text in (table.field(name).metadata or {}).items() if key in (b"doc", b"unit")}
            part = part.append_column(pa.field(name, near[name].type, metadata=about), near[name])
        done += part.num_rows
        show(done, len(stored))
        return part

    compact(dataset, complete)
    _write_corrected(dataset, new.slice(0, len(current)), names)
    scores = {name.removesuffix("_model"): clips for name, clips in cleared.items() if clips}
    return Joined(tuple(names), matched, len(current), len(ids) - matched, scores)


def _write_corrected(dataset: Dataset, clips: pa.Table, names: list[str]) -> None:
    """Store these columns for the clips that have no row of their own, and for no others."""
    with changing(dataset) as catalog:
        (footages,) = catalog.edits.refresh().values(FOOTAGE)
        before = read_column_values(dataset)
        values = {key: {name: its[name] for name in its.keys() - set(names)} for key, its in before.items()}
        for row in clips.filter(pc.is_in(clips["clip_id"], pa.array(footages, pa.string()))).to_pylist():
            values.setdefault(row["clip_id"], {}).update({name: row[name] for name in names})
        write_column_values(dataset, values)


def listed_ids(table: pa.Table) -> pa.ChunkedArray:
    if table.column_names.count("clip_id") != 1 or table.num_columns < 2 or not table.num_rows:
        has = f"{table.num_rows} rows and the columns {', '.join(table.column_names)}"
        raise DatasetError(f"the table needs rows with clip_id and at least one more column; it has {has}")
    ids = _scalars("clip_id", table["clip_id"]).cast(pa.string())
    counts = pc.value_counts(ids)
    if twice := counts.field("values").filter(pc.greater(counts.field("counts"), 1)):
        raise DatasetError(f"clip_id {twice[0].as_py()!r} is in the table more than once; keep one row per clip")
    return ids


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
        if types.is_integer(kind):
            return values.cast(pa.int64())
        if types.is_floating(kind) or types.is_decimal(kind):
            return values.cast(pa.float64())
        if kind in (pa.string(), pa.large_string(), pa.string_view()) or types.is_temporal(kind):
            return values.cast(pa.string())
    except pa.ArrowException as error:
        raise DatasetError(f"column {name!r}: {error}") from None
    raise DatasetError(f"column {name!r} holds {kind}; only numbers, text and booleans can be joined: leave it out")


def _merged(name: str, new: pa.ChunkedArray, listed: pa.ChunkedArray, clips: pa.Table) -> pa.ChunkedArray:
    """The new values, and those of an earlier join for the clips that are not listed."""
    if name not in clips.column_names or not pc.count(clips[name].filter(pc.invert(listed))).as_py():
        return new
    try:
        return pc.if_else(listed, new, clips[name])
    except pa.ArrowException:
        raise DatasetError(
            f"column {name!r} holds {new.type}, but {clips[name].type} in the dataset; list every clip, or rename it"
        ) from None
