"""Saved decisions after a correction: the corrected clips and their copies are judged again, and no others."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import BY_HAND
from curation.decisions import decide as decisions
from curation.decisions.copies import copies_of
from curation.decisions.rules import RulesError
from curation.decisions.sampling_rules import COPIES
from pipelines.catalog.decide import DatasetError, bounds_of, decided_rows, names, read_decision, read_rows, store
from pipelines.catalog.snapshot import Snapshot


def judge_again(snapshot: Snapshot, clip_ids: Collection[str], parents: Mapping[str, str]) -> None:
    """The caller holds `locked`. `parents`: by new clip, the one whose manual choices it starts with."""
    for name in names(snapshot.dataset):
        with suppress(DatasetError, RulesError):  # it cannot be read, or its set or column is gone
            record = read_decision(snapshot.dataset, name)
            _inherit_choices(record, parents)
            _judge(snapshot, record, pa.array(clip_ids, pa.string()))


def _inherit_choices(record: dict[str, Any], parents: Mapping[str, str]) -> None:
    entry = record["rules"].get(BY_HAND.name, {})
    for lists in (entry.get("rule", {}), entry.get("resolved", {})):
        for choice in lists.keys() & {"keep", "drop"}:
            others = [each for each in lists[choice] if each not in parents]
            lists[choice] = others + [new for new, parent in parents.items() if parent in others]


def _judge(snapshot: Snapshot, record: dict[str, Any], clip_ids: pa.Array) -> None:
    """With the thresholds that the decision has recorded: a percentage is not resolved again."""
    dataset, scores = snapshot.dataset, snapshot.scores
    saved, bounds = read_rows(dataset, record["name"]), bounds_of(scores, record)
    schema, batches = decided_rows(scores, bounds)
    now = pa.Table.from_batches(batches, schema).cast(saved.schema)
    is_affected = pc.field("clip_id").isin(clip_ids)
    if COPIES in record["rules"]:
        copies = pa.array(copies_of(scores, clip_ids.to_pylist()), pa.string())
        is_affected |= pc.field("clip_id").isin(copies.filter(pc.is_in(copies, saved["clip_id"].combine_chunks())))
    rows = pa.concat_tables([saved.filter(~is_affected), now.filter(is_affected)]).sort_by("clip_id")
    if rows.equals(now):
        record = {"name": record["name"]} | decisions.summary(scores, bounds)
    else:  # it is outdated for other clips, and stays so
        record |= _totals(snapshot, rows)
    store(dataset, record, saved.schema, rows.to_batches())


def _totals(snapshot: Snapshot, rows: pa.Table) -> dict[str, dict[str, float]]:
    clips = pa.concat_tables(part for _, part in snapshot.scores.stream(["clip_id", "duration_s"]))
    seconds = clips["duration_s"].take(pc.index_in(rows["clip_id"], clips["clip_id"].combine_chunks()))
    groups = {"candidates": seconds, "kept": seconds.filter(rows["keep"])}
    groups["dropped"] = seconds.filter(pc.invert(rows["keep"]))
    return {
        "clips": {name: len(each) for name, each in groups.items()},
        "seconds": {name: round(pc.sum(each).as_py() or 0.0, 6) for name, each in groups.items()},
    }
