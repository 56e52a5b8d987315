"""The columns of a selection's clips: those that are stored, derived from those, or edited manually."""

from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from curation.dataset.column_reader import without_halves
from curation.rules.columns import DERIVED
from curation.scorers.captions.kinds import EDITED
from curation.scorers.transcript import writing
from pipelines.catalog.queries.snapshot import Snapshot
from pipelines.catalog.rows.journal import TAGS
from pipelines.catalog.scores.score_columns import nullable

_MANUAL = pa.schema([(EDITED, pa.string()), (writing.EDITED, pa.string()), (TAGS, pa.list_(pa.string()))])
_LARGE = ("embedding", "fingerprint", "copy_signature")


def names(snapshot: Snapshot) -> list[str]:
    """All columns."""
    return [*snapshot.parts.clip_schema.names, *(each.column for each in DERIVED), *_MANUAL.names]


def checked(snapshot: Snapshot, asked: Sequence[str] | None) -> list[str]:
    """The names of the columns that are asked for, by default of all but the large ones. Raises KeyError."""
    known = names(snapshot)
    if asked is None:
        return [name for name in known if name not in _LARGE]
    wanted = [name.replace(".", "_") for name in ([asked] if isinstance(asked, str) else asked)]
    if unknown := [name for name in wanted if name not in known]:
        raise KeyError(f"{snapshot.dataset} has no column {unknown[0]!r}; `.columns` lists them")
    return wanted


def table(snapshot: Snapshot, places: np.ndarray, wanted: Sequence[str]) -> pa.Table:
    """These columns of these clips, in their order. No other column is read, but `clip_id` and a formula's inputs."""
    stored = [name for name in wanted if name in snapshot.parts.clip_schema.names]
    derived = [each for each in DERIVED if each.column in wanted and each.column not in stored]
    inputs = [name for each in derived for name in each.reads]
    found = snapshot.take(places, list(dict.fromkeys(["clip_id", *stored, *inputs])))
    for each in derived:
        found = found.append_column(each.column, nullable(each.numbers(found)))
    if set(_MANUAL.names).intersection(wanted):
        edited = snapshot.edits.refresh().overlay(found.select(["clip_id"]).to_pylist())
        for field, values in zip(_MANUAL, pa.Table.from_pylist(edited, _MANUAL).columns, strict=True):
            found = found.append_column(field, values)
    return found.select(list(wanted))


def rows(snapshot: Snapshot, places: np.ndarray) -> list[dict[str, Any]]:
    """All columns of a few clips."""
    return list(without_halves(table(snapshot, places, names(snapshot))).to_pylist())
