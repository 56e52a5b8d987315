"""Clear the custom scores whose inputs have changed, so that the next run of their scorer computes them again.

Their scorer need not be there when an input changes: a join runs none, and `score` only those that it is given.
"""

import json
from collections.abc import Mapping

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.scoring.column import SCORED_ON


def score_inputs(schema: pa.Schema) -> dict[str, list[str]]:
    """Return the columns that each custom score is computed from."""
    return {each.name: json.loads(text) for each in schema if (text := (each.metadata or {}).get(b"needs"))}


def without_outdated(clips: pa.Table, changed: Mapping[str, np.ndarray]) -> pa.Table:
    """The clips with null in every score that was computed, directly or not, from a value that has been replaced.

    Args:
        changed: by column, the rows that have a new value. Those of one call were computed together.
    """
    needs = score_inputs(clips.schema)
    outdated = {name: np.zeros(clips.num_rows, bool) for name in needs}
    for _ in needs:  # no chain is longer
        for name, inputs in needs.items():
            for each in inputs:
                outdated[name] |= outdated.get(each, False)
                outdated[name] |= name not in changed and changed.get(each, False)
    for name, rows in outdated.items():
        fields = {name, f"{name}_error", f"{name}_model", name + SCORED_ON}.intersection(clips.column_names)
        for column in fields if rows.any() else ():
            kept = clips[column].take(pa.array(np.arange(len(rows)), mask=rows))
            clips = clips.set_column(clips.schema.get_field_index(column), clips.field(column), kept)
    return clips


def differing(old: pa.ChunkedArray, new: pa.ChunkedArray) -> np.ndarray:
    """The rows in which two scalar columns differ. Null equals null, and NaN equals NaN."""
    same = pc.and_(old.is_null(nan_is_null=True), new.is_null(nan_is_null=True))
    if old.type == new.type:
        same = pc.or_(same, pc.fill_null(pc.equal(old, new), False))
    return ~np.asarray(same)
