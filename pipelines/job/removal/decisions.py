"""Take clips out of decisions, sets and reports. What a decision says of the other clips stays as it is."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.arrow_memory import arrow_file
from curation.dataset.schema import BY_HAND
from curation.dataset.segment import parquet_bytes
from curation.decisions import decide as decisions
from curation.decisions.rules import DECISION_NAME, RulesError
from curation.decisions.score_table import ScoreTable
from pipelines.catalog.clips import open_clips
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import (
    DatasetError,
    bounds_of,
    copy_record,
    locked,
    names,
    read_decision,
    read_rows,
    store,
)
from pipelines.job.removal.media import Show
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
    with locked(dataset):
        for record in readable(dataset):
            _drop_clips(dataset, record, seconds)
    for name in (f"sets/{name}" for name in storage.list("sets") if name.endswith(".parquet")):
        table = pq.read_table(arrow_file(storage.read(name)))
        if pc.any(gone := pc.is_in(table["clip_id"], doomed)).as_py():
            storage.write(name, parquet_bytes(table.filter(pc.invert(gone))))


def _drop_clips(dataset: Dataset, record: dict[str, Any], seconds: Mapping[str, float]) -> None:
    table = read_rows(dataset, record["name"])
    gone = pc.is_in(table["clip_id"], pa.array(seconds, pa.string()))
    rows = table.filter(gone).to_pylist()
    for row in rows:
        for total in ("candidates", "kept" if row["keep"] else "dropped"):
            record["clips"][total] -= 1
            record["seconds"][total] = max(0.0, round(record["seconds"][total] - seconds[row["clip_id"]], 6))
    if _drop_choices(record, seconds) or rows:
        store(dataset, record, table.schema, table.filter(pc.invert(gone)).to_batches())
    else:
        copy_record(dataset, record["name"])  # an interrupted removal may have left none


def _drop_choices(record: dict[str, Any], doomed: Mapping[str, float]) -> bool:
    """Returns whether there were any."""
    entry, changed = record["rules"].get(BY_HAND.name, {}), False
    for lists in (entry.get("rule", {}), entry.get("resolved", {})):
        for key in lists.keys() & {"keep", "drop"}:
            left = [each for each in lists[key] if each not in doomed]
            changed |= len(left) < len(lists[key])
            lists[key] = left
    return changed


def reported(dataset: Dataset) -> str | None:
    """The decision that report.html shows."""
    try:
        found = re.search(rf"<title>.* · ({DECISION_NAME}) · ", dataset.storage.read("report.html").decode())
    except (FileNotFoundError, UnicodeDecodeError):
        return None
    return found[1] if found else None


def refresh(dataset: Dataset, shown: str | None, show: Show) -> None:
    """Recount the decisions, and write the statistics again, and report.html for the decision `shown`."""
    storage, catalog = dataset.storage, open_clips(dataset).catalog
    with catalog.lock, locked(dataset):
        for record in readable(dataset):
            show(f"counting decision {record['name']}")
            with suppress(RulesError):  # its set or column is gone
                _recount(dataset, catalog.now().all_scores, record)
    described = {name.removesuffix(".json") for name in storage.list("statistics") if name.endswith(".json")}
    for name in [*sorted(described - {shown}), *[shown] * (shown is not None)]:
        show(f"writing the statistics of {name}")
        try:
            write_report(dataset, str(name))
        except (DatasetError, RulesError):
            for file in (f"statistics/{name}.sources.parquet", f"statistics/{name}.json", "report.html"):
                storage.remove(file)
    if shown is None:
        storage.remove("report.html")


def _recount(dataset: Dataset, scores: ScoreTable, record: dict[str, Any]) -> None:
    """A decision whose thresholds still give its rows is up to date. Any other stays marked as outdated."""
    table, bounds = read_rows(dataset, record["name"]), bounds_of(scores, record)
    now = pa.Table.from_batches(decisions.decided(scores, bounds), decisions.TABLE)
    if now.equals(table.select(now.column_names).cast(now.schema)):
        store(dataset, {"name": record["name"]} | decisions.summary(scores, bounds), table.schema, table.to_batches())
