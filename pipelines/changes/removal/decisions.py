"""Take clips out of decisions, sets and reports. What a decision says of the other clips stays as it is."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.segment import parquet_bytes
from curation.rules.rules import RulesError
from curation.storage.arrow_memory import arrow_file
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import (
    bounds_of,
    copy_record,
    names,
    read_decision,
    remove_unlisted_parts,
    save,
)
from pipelines.catalog.decisions.row_updates import change_choices, is_current, replace_rows, saved_rows
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.scores.snapshot import Snapshot, forget_parts
from pipelines.catalog.transaction import transaction
from pipelines.changes.removal.media import Show
from pipelines.report.page import write_report


def readable(dataset: Dataset) -> Iterator[dict[str, Any]]:
    """The records of the decisions that can be read."""
    for name in names(dataset):
        try:
            yield read_decision(dataset, name)
        except DatasetError:
            continue


def drop_rows(dataset: Dataset, seconds: Mapping[str, float]) -> None:
    """Delete the rows and manual choices of these clips, whose durations are given, from decisions and sets."""
    doomed, storage = pa.array(seconds, pa.string()), dataset.storage
    with transaction(dataset):
        for record in readable(dataset):
            _drop_clips(dataset, record, seconds)
        remove_unlisted_parts(dataset)  # those of an interrupted save name the clips too
        for name in (f"sets/{name}" for name in storage.list("sets") if name.endswith(".parquet")):
            table = pq.read_table(arrow_file(storage.read(name)))
            if pc.any(gone := pc.is_in(table["clip_id"], doomed)).as_py():
                storage.write(name, parquet_bytes(table.filter(pc.invert(gone))))


def _drop_clips(dataset: Dataset, record: dict[str, Any], seconds: Mapping[str, float]) -> None:
    doomed = pa.array(seconds, pa.string())
    rows = saved_rows(dataset, record["name"], doomed).to_pylist()
    for row in rows:
        for total in ("candidates", "kept" if row["keep"] else "dropped"):
            record["clips"][total] -= 1
            record["seconds"][total] = max(0.0, round(record["seconds"][total] - seconds[row["clip_id"]], 6))
    if change_choices(record, dict.fromkeys(seconds)) or rows:
        replace_rows(dataset, record, doomed)
    else:
        copy_record(dataset, record["name"])  # an interrupted removal may have left none


def refresh(dataset: Dataset, shown: str | None, show: Show) -> None:
    """Recount the decisions, and write the statistics again, and report.html for the decision `shown`."""
    storage, catalog = dataset.storage, open_catalog(dataset)
    forget_parts(dataset)
    with catalog.lock, transaction(dataset):
        for record in readable(dataset):
            show(f"counting decision {record['name']}")
            with suppress(RulesError):  # its set or column is gone
                _recount(dataset, catalog.now().with_all_scores(), record)
    described = {name.removesuffix(".json") for name in storage.list("statistics") if name.endswith(".json")}
    for name in [*sorted(described - {shown}), *[shown] * (shown is not None)]:
        show(f"writing the statistics of {name}")
        try:
            write_report(dataset, str(name))
        except DatasetError, RulesError:
            for file in (f"statistics/{name}.sources.parquet", f"statistics/{name}.json", "report.html"):
                storage.remove(file)
    if shown is None:
        storage.remove("report.html")


def _recount(dataset: Dataset, scores: Snapshot, record: dict[str, Any]) -> None:
    """A decision whose thresholds still give its rows is up to date. Any other stays marked as outdated."""
    bounds = bounds_of(scores, record)
    if is_current(dataset, record["name"], scores, bounds, pa.array([], pa.string())):
        save(dataset, scores, bounds, record["name"])
