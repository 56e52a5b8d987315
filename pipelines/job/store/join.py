"""Join columns that were computed elsewhere to a dataset's clips, by `clip_id`.

They are written into `clips/` by a compaction, so every reader sees them, and later jobs carry them along.
"""

import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.compute as pc

from curation.decisions.columns import BUILT_IN, RESERVED, filterable, is_joined
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import DatasetError, check_is_dataset
from pipelines.job.errors import Refused
from pipelines.job.store._dependent_scores import differing, without_outdated
from pipelines.job.store.commit import compact
from pipelines.job.store.output import locked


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


def join(dataset: Dataset, table: pa.Table, show: Callable[[int, int], None] = lambda *_: None) -> Joined:
    """Add the table's columns to the clips that it lists. Other clips keep what an earlier join gave them, or null.

    `show` is told how many clips of how many are written. An interrupted join changes nothing.

    Raises:
        DatasetError: the table cannot be joined, or a job is writing to the dataset.
    """
    check_is_dataset(dataset)
    try:
        with locked(dataset.storage):
            return _join(dataset, table, show)
    except Refused as error:
        raise DatasetError(str(error)) from None


def _join(dataset: Dataset, table: pa.Table, show: Callable[[int, int], None]) -> Joined:
    ids, schema = _ids(table), dataset.clip_schema()
    names = [name for name in table.column_names if name != "clip_id"]
    _check_names(names, schema)
    clips = dataset.clips(["clip_id", *(name for name in names if name in schema.names)])
    rows = pc.index_in(clips["clip_id"], ids)
    matched = len(rows) - rows.null_count
    if not matched:
        raise DatasetError(f"{dataset} has none of the table's {len(ids)} clip ids, such as {ids[0].as_py()!r}")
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
        show(done, len(rows))
        return part

    compact(dataset, complete)
    scores = {name.removesuffix("_model"): clips for name, clips in cleared.items() if clips}
    return Joined(tuple(names), matched, len(rows), len(ids) - matched, scores)


def _ids(table: pa.Table) -> pa.ChunkedArray:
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
