"""Columns of `clips/` beyond `schema.CLIPS`: users' scores and joined columns. Files may differ in them."""

from collections.abc import Iterable

import pyarrow as pa

from curation.dataset.entries import MARK
from curation.dataset.schema import CLIPS

_BUILT_IN = frozenset(CLIPS.names)


def merged_schema(schemas: Iterable[pa.Schema]) -> pa.Schema:
    """CLIPS, then the extra columns by name. Of two fields with one name, the later one counts."""
    extra = {name: each.field(name) for each in schemas for name in each.names if name not in _BUILT_IN}
    return pa.schema([*CLIPS, *(extra[name] for name in sorted(extra))], CLIPS.metadata)


def conformed(table: pa.Table, schema: pa.Schema) -> pa.Table:
    """The rows with exactly these columns. One that the table lacks is null, and so is a score that has since
    changed its type: it counts as never measured. A column of the inputs only ever widens its type."""
    if table.schema.equals(schema, check_metadata=True):
        return table
    there = set(table.column_names)
    for name in there.intersection(schema.names) - _BUILT_IN:
        if table[name].type != schema.field(name).type and MARK not in (schema.field(name).metadata or {}):
            there -= {name, f"{name}_error", f"{name}_model"}
    rows = table.num_rows
    arrays = [_cast(table[each.name], each) if each.name in there else pa.nulls(rows, each.type) for each in schema]
    return pa.table(arrays, schema)


def _cast(values: pa.ChunkedArray, field: pa.Field) -> pa.ChunkedArray:
    return values.cast(field.type, safe=(values.type, field.type) != (pa.int64(), pa.float64()))
