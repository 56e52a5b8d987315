"""Take clips out of decisions, sets and reports. What a decision says of the other clips stays as it is."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import yaml

from curation.dataset.arrow_memory import arrow_file
from curation.dataset.schema import BY_HAND
from curation.dataset.segment import parquet_bytes
from curation.decisions import decide as decisions
from curation.decisions.rules import DECISION_NAME, RulesError
from curation.decisions.score_table import ScoreTable
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import (
    _RECORD,
    DatasetError,
    _copy_record,
    bounds_of,
    names,
    open_scores,
    read_decision,
    write_parquet,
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
    for record in readable(dataset):
        table = dataset.read_table(f"decisions/{record['name']}.parquet")
        gone = pc.is_in(table["clip_id"], doomed)
        rows = table.filter(gone).to_pylist()
        for row in rows:
            for total in ("candidates", "kept" if row["keep"] else "dropped"):
                record["clips"][total] -= 1
                record["seconds"][total] = max(0.0, round(record["seconds"][total] - seconds[row["clip_id"]], 6))
        if _drop_choices(record, seconds) or rows:
            _store(dataset, record, table.filter(pc.invert(gone)))
        _copy_record(dataset, record["name"])
    for name in (f"sets/{name}" for name in storage.list("sets") if name.endswith(".parquet")):
        table = pq.read_table(arrow_file(storage.read(name)))
        if pc.any(gone := pc.is_in(table["clip_id"], doomed)).as_py():
            storage.write(name, parquet_bytes(table.filter(pc.invert(gone))))


def _drop_choices(record: dict[str, Any], doomed: Mapping[str, float]) -> bool:
    """Returns whether there were any."""
    entry, changed = record["rules"].get(BY_HAND.name, {}), False
    for lists in (entry.get("rule", {}), entry.get("resolved", {})):
        for key in lists.keys() & {"keep", "drop"}:
            left = [each for each in lists[key] if each not in doomed]
            changed |= len(left) < len(lists[key])
            lists[key] = left
    return changed


def _store(dataset: Dataset, record: dict[str, Any], table: pa.Table) -> None:
    name, text = record["name"], yaml.safe_dump(record, sort_keys=False, allow_unicode=True).encode()
    schema = table.schema.with_metadata({**table.schema.metadata, _RECORD: text})
    write_parquet(dataset, f"decisions/{name}.parquet", schema, table.to_batches())
    _copy_record(dataset, name)


def reported(dataset: Dataset) -> str | None:
    """The decision that report.html shows."""
    try:
        found = re.search(rf"<title>.* · ({DECISION_NAME}) · ", dataset.storage.read("report.html").decode())
    except (FileNotFoundError, UnicodeDecodeError):
        return None
    return found[1] if found else None


def refresh(dataset: Dataset, shown: str | None, show: Show) -> None:
    """Recount the decisions, and write the statistics again, and report.html for the decision `shown`."""
    storage, scores = dataset.storage, open_scores(dataset)
    for record in readable(dataset):
        show(f"counting decision {record['name']}")
        with suppress(RulesError):  # its set or column is gone
            _recount(dataset, scores, record)
    described = {name.removesuffix(".json") for name in storage.list("statistics") if name.endswith(".json")}
    for name in [*sorted(described - {shown}), *[shown] * (shown is not None)]:
        show(f"writing the statistics of {name}")
        try:
            write_report(dataset, str(name), scores)
        except (DatasetError, RulesError):
            for file in (f"statistics/{name}.sources.parquet", f"statistics/{name}.json", "report.html"):
                storage.remove(file)
    if shown is None:
        storage.remove("report.html")


def _recount(dataset: Dataset, scores: ScoreTable, record: dict[str, Any]) -> None:
    """A decision whose thresholds still give its rows is up to date. Any other stays marked as outdated."""
    table, bounds = dataset.read_table(f"decisions/{record['name']}.parquet"), bounds_of(scores, record)
    now = pa.Table.from_batches(decisions.decided(scores, bounds), decisions.TABLE)
    if now.equals(table.select(now.column_names).cast(now.schema)):
        _store(dataset, {"name": record["name"]} | decisions.summary(scores, bounds), table)
