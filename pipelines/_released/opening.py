"""Released functions that open a dataset or save a decision on their own. `pipelines.selection.clips` does both now."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import AbstractContextManager
from typing import Any, cast

import duckdb

from curation.decisions._released import ScoreTable
from curation.decisions.rules import parse_rules
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_rows
from pipelines.catalog.queries.cache import Catalog
from pipelines.catalog.queries.local_tables import ClipTable
from pipelines.catalog.queries.snapshot import Snapshot
from pipelines.catalog.transaction import open_for_reading, transaction
from pipelines.choices.sets import save_set
from pipelines.search.find import Found, told
from pipelines.selection import clips


def open_scores(dataset: Dataset, only: Collection[str] | None = None) -> ScoreTable:
    """The scores and sources of a dataset as of now, for the caller alone. `only`: the scores to read at once."""
    return Snapshot(dataset).read_scores(only)


def open_clip_table(dataset: Dataset) -> ClipTable:
    """The clips of a dataset as of now, without their scores."""
    return Snapshot(dataset).read_table()


def open_clips(dataset: Dataset) -> duckdb.DuckDBPyConnection:
    """A connection with the relation `clips`."""
    return clips.open_clips(dataset).connect()


def decide(dataset: str | Dataset, rules: Any, name: str) -> dict[str, Any]:
    """Apply rules, or their YAML data, to every clip and save the decision. Returns its record."""
    opened = clips.open_clips(dataset)
    return opened.decide(parse_rules(rules, scores=opened.catalog.now().parts.filterable), name)


def save_found(dataset: Dataset, scores: ScoreTable, found: Found, name: str) -> dict[str, Any]:
    """Save what was found as a set of clips, and as a decision that keeps this set. Returns its record."""
    ids = [row["clip_id"] for row in told(scores, found.places)]
    return clips.open_clips(dataset).decide(save_set(dataset, name, ids, found.likeness), name)


def rows_in_sql(con: duckdb.DuckDBPyConnection, dataset: Dataset, name: str) -> str:
    """What a query on this connection writes after FROM to read a decision's rows."""
    view = f"decision_{name.encode().hex()}"  # SQL ignores case, and names do not
    con.register(view, read_rows(dataset, name))
    return view


def locked(dataset: Dataset) -> AbstractContextManager[None]:
    """Keep other threads and processes from changing any decision. Raises DatasetError if there is no dataset."""
    return cast(AbstractContextManager[None], transaction(dataset))


def settle(dataset: Dataset) -> None:
    """Finish an interrupted change, or raise DatasetError if only its own command can."""
    open_for_reading(dataset, settled=True)


def finish_correction(catalog: Catalog) -> None:
    """`settle` for a catalog."""
    settle(catalog.dataset)
