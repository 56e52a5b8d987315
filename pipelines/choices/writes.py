"""Write choices into the journal, the sets, the columns, the decisions and the records as one change.

They are saved together in `edits/unfinished.json` first. Each step can be repeated, so whoever opens the dataset after
an interruption finishes the change. The caller of these functions is inside `clip_changes.changing`.
"""

import json
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from tempfile import TemporaryDirectory
from typing import Any

import pyarrow as pa

from curation.dataset.schema import FOUND
from curation.dataset.segment import parquet_bytes
from curation.rules.rules import DECISION_NAME, Rule, Rules, RulesError
from curation.rules.sampling_rules import COPIES
from curation.stored_records import parse_record
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import (
    bounds_of,
    check_name,
    decision_parts,
    names,
    parts_in_sql,
    read_decision,
    save,
)
from pipelines.catalog.decisions.row_updates import change_choices, current_rows, is_current, replace_rows, saved_rows
from pipelines.catalog.queries.cache import Catalog
from pipelines.catalog.rows.journal import Change
from pipelines.catalog.rows.sets import SET
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.tables.unfinished import WRITES
from pipelines.catalog.transaction import transaction
from pipelines.catalog.verdicts.copies import copies_of
from pipelines.catalog.verdicts.records import TABLE
from pipelines.choices import by_clip
from pipelines.choices.by_clip import Fields
from pipelines.choices.footage import rule
from pipelines.choices.footage.record import Record, discard, write_records
from pipelines.choices.footage.rule import DECISION
from pipelines.choices.migrations import migrated_writes


@dataclass
class Writes:
    """One change of a dataset's choices.

    Attributes:
        action, undoes: as in the journal.
        after: the number of the journal's change before this one.
        fields: the new values.
        gone: the ids that no clip has any more.
        judged: the clips whose verdicts may change.
        records: by video, its record as JSON, or None to delete it.
    """

    action: str = ""
    undoes: int | None = None
    after: int = 0
    fields: Fields = field(default_factory=dict)
    gone: list[str] = field(default_factory=list)
    judged: list[str] = field(default_factory=list)
    records: dict[str, str | None] = field(default_factory=dict)


def write(catalog: Catalog, writes: Writes) -> Change | None:
    """Carry out the change. Returns its entry in the journal, if it has one."""
    catalog.dataset.storage.write(WRITES, json.dumps(vars(writes)).encode())
    return _carry_out(catalog, writes)


def finish_writes(catalog: Catalog) -> None:
    """Carry out a change that was interrupted, if there is one."""
    storage = catalog.dataset.storage
    try:
        saved = catalog.dataset.read_record(WRITES, "delete it, and make your last manual change again")
    except FileNotFoundError:
        return
    _carry_out(catalog, parse_record(Writes, migrated_writes(catalog, saved), storage.url(WRITES)))


def judge_corrected(catalog: Catalog) -> None:
    """Judge all corrected clips again."""
    _judge(catalog, catalog.edits.refresh().corrected, {})


def _carry_out(catalog: Catalog, writes: Writes) -> Change | None:
    dataset, edits = catalog.dataset, catalog.edits.refresh()
    change = next((each for each in edits.changes if each.number > writes.after and each.action == writes.action), None)
    change = change or edits.commit(writes.action, lambda: by_clip.journal_values(writes.fields), writes.undoes)
    by_clip.write_sets_and_columns(dataset, writes.fields, writes.gone)
    _judge(catalog, writes.judged, by_clip.with_prefix(writes.fields, DECISION))
    write_records(dataset, {video: Record.parsed(text) if text else None for video, text in writes.records.items()})
    dataset.storage.remove(WRITES)
    return change


def _judge(catalog: Catalog, clip_ids: Collection[str], choices: Fields) -> None:
    if clip_ids and catalog.dataset.storage.list("decisions"):
        judge_again(catalog.dataset, catalog.now(), clip_ids, choices)


# ----------------------------------------------------------------------------------------------------------------------
# Saved decisions after a correction: the corrected clips and their copies are judged again, and no others.


def judge_again(
    dataset: Dataset, scores: Snapshot, clip_ids: Collection[str], choices: Mapping[str, Mapping[str, str | None]]
) -> None:
    """The caller holds `locked`. `choices` are the manual choices that change, by decision and clip id."""
    for name in names(dataset):
        try:
            record = read_decision(dataset, name)
        except DatasetError:  # it cannot be read
            continue
        change_choices(record, choices.get(name, {}))
        try:
            _judge_affected(dataset, scores, record, pa.array(clip_ids, pa.string()))
        except RulesError:  # its set or column is gone, but its choices count again once it is saved anew
            replace_rows(dataset, record, pa.array([], pa.string()))


def _judge_affected(dataset: Dataset, scores: Snapshot, record: dict[str, Any], affected: pa.Array) -> None:
    """With the thresholds that the decision has recorded: a percentage is not resolved again."""
    name, bounds = record["name"], bounds_of(scores, record)
    if COPIES in record["rules"]:
        copies = saved_rows(dataset, name, pa.array(copies_of(scores, affected.to_pylist()), pa.string()))
        affected = pa.concat_arrays([affected, *copies["clip_id"].chunks])
    if is_current(dataset, name, scores, bounds, affected):
        save(dataset, scores, bounds, name)
    else:  # it is outdated for other clips, and stays so
        added = current_rows(scores, bounds, affected)
        replace_rows(dataset, record | _totals(dataset, scores, name, affected, added), affected, added)


def _totals(
    dataset: Dataset, scores: Snapshot, name: str, affected: pa.Array, added: list[pa.Table]
) -> dict[str, dict[str, float]]:
    """Of the saved rows, with the added ones in place of the affected."""
    con, columns = scores.con, ["clip_id", "keep"]
    con.register("affected", pa.table({"clip_id": affected}))
    con.register("added", pa.concat_tables(each.select(columns) for each in (TABLE.empty_table(), *added)))
    with TemporaryDirectory(prefix="clipmill-") as folder, scores.gathered("durations", _durations, step="counting"):
        saved = parts_in_sql(decision_parts(dataset, name), folder)
        others = f"SELECT clip_id, keep FROM {saved} ANTI JOIN affected USING (clip_id)"
        rows = f"({others} UNION ALL FROM added) LEFT JOIN durations USING (clip_id)"
        found = con.execute(f"SELECT keep, count(*), coalesce(sum(duration_s), 0) FROM {rows} GROUP BY 1").fetchall()
    groups = {"candidates": (True, False), "kept": (True,), "dropped": (False,)}
    return {
        "clips": {key: sum(clips for keep, clips, _ in found if keep in of) for key, of in groups.items()},
        "seconds": {key: round(sum((s for keep, _, s in found if keep in of), 0.0), 6) for key, of in groups.items()},
    }


def _durations(part: PartScores) -> pa.Table:
    return part.stored(["clip_id", "duration_s"])


# ----------------------------------------------------------------------------------------------------------------------
# Write a set of clips. The core reads it: see `pipelines.catalog.rows.sets`.


def write_set(dataset: Dataset, name: str, clip_ids: Sequence[str], likeness: Sequence[float]) -> None:
    """Write a set of clips, in the place of one of the same name. Raises RulesError for what is no name."""
    if not re.fullmatch(DECISION_NAME, name):
        raise RulesError(f"{name!r} cannot name a set of clips: use A-Z, a-z, 0-9, and - _ . after the first letter")
    with transaction(dataset):
        discard(dataset, rule.SET + name)
        dataset.storage.write(f"sets/{name}.parquet", parquet_bytes(pa.table([clip_ids, likeness], SET)))


def save_set(dataset: Dataset, name: str, clip_ids: Sequence[str], likeness: Sequence[float]) -> Rules:
    """Write a set that is to become the decision of the same name. Returns that one's rules. Raises DatasetError."""
    write_set(dataset, check_name(name), clip_ids, likeness)
    return Rules((Rule(FOUND.name, labels=(name,)),))
