"""The columns of merged clips, where parts differ in them or several datasets have a row of one clip."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.entries import MARK, TYPES
from curation.dataset.schema import CLIPS, POINTERS, conformed, merged_schema
from curation.dataset.segment import PRUNED
from curation.scoring.column import SCORED_ON
from pipelines.catalog.dataset import Dataset
from pipelines.changes.merging._members import Member, reading
from pipelines.errors import Refused
from pipelines.inputs.columns import widest
from pipelines.store.missing_scores import written_columns

_NEAR = "near_duplicate"
NEAR_COLUMNS = (*written_columns([_NEAR]), "duplicate_of")
_KINDS = {arrow: kind for kind, arrow in TYPES.items()}


def scores_in(schema: pa.Schema) -> list[str]:
    """The columns that a model gives to one clip at a time."""
    names = set(schema.names)
    return [name for name in schema.names if f"{name}_model" in names and name != _NEAR]


def replaced(table: pa.Table, name: str, values: pa.Array | pa.ChunkedArray) -> pa.Table:
    return table.set_column(table.schema.get_field_index(name), table.field(name), values)


def common_schema(members: Sequence[Member], merged: Dataset) -> pa.Schema:
    """The columns of all parts, and those that only the merged dataset has. Raises Refused where two disagree."""
    found: dict[str, tuple[pa.Field, Member, str]] = {}  # by name in lower case, since SQL ignores case
    for member in members:
        with reading(member):
            schema = member.dataset.clip_schema()
        for field in (each for each in schema if each.name not in CLIPS.names):
            what = f"{field.name} ({'a score' if f'{field.name}_model' in schema.names else field.type})"
            first, its_member, its_what = found.setdefault(field.name.lower(), (field, member, what))
            is_alike = first.name == field.name and ("a score" in what) == ("a score" in its_what)
            if not is_alike or (kind := _common_type(first, field)) is None:
                raise Refused(
                    f"{its_member} has the column {its_what}, and {member} has {what} with other values; "
                    "score or join it again in one of them, so that both have the same type"
                )
            found[field.name.lower()] = first.with_type(kind), its_member, its_what
    for field in (each for each in merged.clip_schema() if each.name not in CLIPS.names):
        first, member, what = found.setdefault(field.name.lower(), (field, members[0], ""))
        found[field.name.lower()] = first.with_type(_common_type(first, field) or first.type), member, what
    return merged_schema([pa.schema([field for field, _, _ in found.values()])])


def _common_type(first: pa.Field, second: pa.Field) -> pa.DataType | None:
    """Columns of the inputs widen as they do within a job."""
    if first.type == second.type:
        return first.type
    if all(MARK in (each.metadata or {}) for each in (first, second)):
        return TYPES[widest(_KINDS[first.type], _KINDS[second.type]) or "text"]
    if all(pa.types.is_integer(each.type) or pa.types.is_floating(each.type) for each in (first, second)):
        return pa.float64()
    return None


@dataclass(frozen=True)
class Combiner:
    """Makes one row of the rows that a clip has in several datasets.

    Attributes:
        former_models: of each member, by column, its models at the last merge.
        own_columns: those that were joined in the merged dataset, whose values there stay.
    """

    schema: pa.Schema
    former_models: Sequence[Mapping[str, Sequence[str]]]
    own_columns: Collection[str]

    def widened(self, table: pa.Table) -> pa.Table:
        """A part's rows with the common columns. `conformed` alone would clear a column of another type."""
        for name in set(table.column_names).difference(CLIPS.names):
            field = self.schema.field(name)
            values = table[name].cast(field.type, False)
            is_rounded = (table[name].type, field.type) == (pa.int64(), pa.float64())
            if is_rounded and not values.cast(pa.int64(), False).equals(table[name]):
                raise Refused(
                    f"the column {name} has 64-bit integers in one part and floats in another, which would round them; "
                    "join it again as integers or as text, and merge into a new dataset if this one has the floats"
                )
            table = table.set_column(table.schema.get_field_index(name), field, values)
        return conformed(table, self.schema)

    def combined(self, clips: pa.Table, members: pa.ChunkedArray, copies: pa.Table, earlier: pa.Table) -> pa.Table:
        """The chosen rows, with what only `copies` in other parts have, and what the `earlier` merged dataset got."""
        for name in NEAR_COLUMNS:  # a part knows only of its own clips
            clips = replaced(clips, name, pa.nulls(len(clips), clips.field(name).type))
        is_pruned = _true(pc.equal(clips["media_file"], PRUNED))
        if len(copies):
            copies = _aligned(copies, clips)
            clips = self._with_gaps_filled(clips, copies)
            clips = _taken(clips, copies, POINTERS, is_pruned & _valid(copies, "media_file"))
        if len(earlier):
            earlier = _aligned(earlier, clips)
            for column in scores_in(self.schema):
                clips = _taken(clips, earlier, self._fields(column), self._stays(column, clips, members, earlier))
            clips = self._with_gaps_filled(clips, earlier)
            for name in set(self.own_columns).intersection(self.schema.names):
                clips = _taken(clips, earlier, [name], _valid(earlier, name))
            clips = _taken(clips, earlier, ["gate"], ~_valid(clips, "gate"))
            clips = _taken(clips, earlier, NEAR_COLUMNS, _valid(earlier, "clip_id"))
            is_own = _true(pc.invert(pc.match_substring(earlier["media_file"], "/")))
            came_pruned = is_pruned & _true(pc.equal(earlier["media_file"], PRUNED))  # another part may have it now
            clips = _taken(clips, earlier, POINTERS, is_own & ~came_pruned)
        return clips

    def _fields(self, column: str) -> list[str]:
        return [name for name in {*written_columns([column]), column + SCORED_ON} if name in self.schema.names]

    def _with_gaps_filled(self, clips: pa.Table, other: pa.Table) -> pa.Table:
        plain = set(self.schema.names).difference(CLIPS.names)
        for column in scores_in(self.schema):
            plain.difference_update(self._fields(column))
            only_there = _valid(other, f"{column}_model") & ~_valid(clips, f"{column}_model")
            clips = _taken(clips, other, self._fields(column), only_there)
        for name in plain:
            clips = _taken(clips, other, [name], _valid(other, name) & ~_valid(clips, name))
        return clips

    def _stays(self, column: str, clips: pa.Table, members: pa.ChunkedArray, earlier: pa.Table) -> np.ndarray:
        """Where the merged dataset keeps its score, which `clipmill score` may have renewed: unless the part has got
        another model since the last merge, or a value in place of an error."""
        model, error = f"{column}_model", f"{column}_error"
        stays = _valid(earlier, model)
        if not stays.any():
            return stays
        is_same = _true(pc.equal(clips[model], earlier[model]))
        is_rescored, numbers = np.zeros(len(clips), bool), np.asarray(members)
        for number in np.unique(numbers[stays & ~is_same]).tolist():
            if former := self.former_models[number]:  # nothing is known of a part that has moved
                is_new = ~_true(pc.is_in(clips[model], pa.array(former.get(column, ()), pa.string())))
                is_rescored |= (numbers == number) & is_new & _valid(clips, model) & ~is_same
        return stays & ~is_rescored & ~(is_same & _valid(earlier, error) & ~_valid(clips, error))


def _aligned(other: pa.Table, clips: pa.Table) -> pa.Table:
    """For each of `clips`, its row in `other`; nulls where there is none."""
    return other.take(pc.index_in(clips["clip_id"], other["clip_id"].combine_chunks()))


def _taken(clips: pa.Table, other: pa.Table, names: Sequence[str], rows: np.ndarray) -> pa.Table:
    """The clips with the values of `other` in these columns and rows."""
    for name in names if rows.any() else ():
        both = pa.chunked_array([*clips[name].chunks, *other[name].chunks], clips.field(name).type)
        clips = replaced(clips, name, both.take(np.arange(len(clips)) + len(clips) * rows))
    return clips


def _valid(table: pa.Table, name: str) -> np.ndarray:
    return np.asarray(pc.is_valid(table[name]))


def _true(values: pa.ChunkedArray) -> np.ndarray:
    return np.asarray(pc.fill_null(values, False))
