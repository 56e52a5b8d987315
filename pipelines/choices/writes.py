"""Write choices into the journal, the sets, the columns, the decisions and the records as one change.

They are saved together in `edits/unfinished.json` first. Each step can be repeated, so whoever opens the dataset after
an interruption finishes the change. The caller of these functions is inside `clip_changes.changing`.
"""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from curation.stored_records import parse_record
from pipelines.catalog.queries.cache import Catalog
from pipelines.catalog.queries.parted_scores import whole_scores
from pipelines.catalog.rows.journal import Change
from pipelines.catalog.tables.unfinished import WRITES
from pipelines.choices import by_clip
from pipelines.choices.by_clip import Fields
from pipelines.choices.corrected_clips import judge_again
from pipelines.choices.footage.record import Record, write_records
from pipelines.choices.footage.rule import DECISION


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
    if "fields" in saved:
        _carry_out(catalog, parse_record(Writes, saved, storage.url(WRITES)))
    else:  # an earlier release has written the journal, and noted the clips that it split
        judge_corrected(catalog, parents=saved)
        storage.remove(WRITES)


def judge_corrected(catalog: Catalog, parents: Mapping[str, str]) -> None:
    """Judge all corrected clips again. `parents` names, by clip, another one whose manual choices it gets."""
    choices = {
        name: {clip_id: chosen.get(parent) for clip_id, parent in parents.items()}
        for name, chosen in by_clip.manual_choices(catalog.dataset)
    }
    _judge(catalog, catalog.edits.refresh().corrected, choices)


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
        judge_again(catalog.dataset, whole_scores(catalog), clip_ids, choices)
