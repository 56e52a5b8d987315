"""A dataset's choices as its readers find them, by clip id: in the journal, decisions, sets and joined columns."""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import BY_HAND
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import names, read_decision
from pipelines.catalog.rows.corrected_columns import read_column_values, write_column_values
from pipelines.catalog.rows.corrected_rows import read_footage
from pipelines.catalog.rows.journal import FOOTAGE, NOTES, Edits
from pipelines.catalog.rows.sets import change_set, stored_sets
from pipelines.choices.footage.cuts import Layout
from pipelines.choices.footage.layouts import joined_columns, videos_of
from pipelines.choices.footage.rule import COLUMN, DECISION, SET

Fields = dict[str, dict[str, Any]]
"""Values by field or name, and then by clip id."""


def videos_with_choices(dataset: Dataset) -> set[str]:
    """Return the videos whose clips have a choice of any kind but a value in `clips/`."""
    edits = Edits(dataset).refresh()
    clip_ids = {clip_id for _, clip_id in edits.current()}
    clip_ids.update(read_column_values(dataset))
    clip_ids.update(*(choices for _, choices in manual_choices(dataset)))
    clip_ids.update(*(table["clip_id"].to_pylist() for _, table in stored_sets(dataset)))
    return videos_of(edits, clip_ids)


def manual_choices(dataset: Dataset) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the name of each decision that can be read, with its `keep` or `drop` by clip id."""
    for name in names(dataset):
        with suppress(DatasetError):
            rule = read_decision(dataset, name)["rules"].get(BY_HAND.name, {}).get("rule", {})
            yield name, {clip_id: choice for choice in ("keep", "drop") for clip_id in rule.get(choice, ())}


class ByClip:
    """The values that some clip ids have now. Every value is text, as in the journal."""

    def __init__(self, edits: Edits, clip_ids: Collection[str]) -> None:
        dataset, wanted = edits.dataset, set(clip_ids)
        self._values: dict[str, dict[str, str]] = {clip_id: {} for clip_id in wanted}
        self._corrected_columns = read_column_values(dataset)
        self._columns = joined_columns(dataset.clip_schema())
        self.decisions: set[str] = set()
        for (name, clip_id), value in edits.current().items():
            if clip_id in wanted and name != FOOTAGE and not name.startswith(NOTES):
                self._values[clip_id][name] = value
        for name, choices in manual_choices(dataset):
            self.decisions.add(DECISION + name)
            for clip_id in choices.keys() & wanted:
                self._values[clip_id][DECISION + name] = choices[clip_id]
        listed = pa.array(wanted, pa.string())
        for name, table in stored_sets(dataset):
            for row in table.filter(pc.is_in(table["clip_id"], listed)).to_pylist():
                self._values[row["clip_id"]][SET + name] = json.dumps(row["likeness"])

    def of(self, clip_id: str) -> dict[str, str]:
        """Return a clip's values by field, without its joined columns."""
        return self._values.get(clip_id, {})

    def in_layout(self, layout: Layout) -> dict[str, dict[str, str]]:
        """Return all values of each clip of a layout, by clip id and field."""
        stored = {row["clip_id"]: row for row in layout.stored}
        found = {}
        for clip_id in (clip.clip_id for clip in layout.clips()):
            footage = read_footage(layout.footages.get(clip_id))
            made_of = list(footage.clips) if footage else [clip_id]
            row = stored[clip_id if clip_id in made_of else made_of[0]]  # as in `CorrectedRows`
            columns = {name: row[name] for name in self._columns} | self._corrected_columns.get(clip_id, {})
            texts = {COLUMN + name: json.dumps(value) for name, value in columns.items() if value is not None}
            found[clip_id] = self.of(clip_id) | texts
        return found


def with_prefix(fields: Fields, prefix: str) -> Fields:
    """Return the fields of one kind, by their names."""
    return {name.removeprefix(prefix): values for name, values in fields.items() if name.startswith(prefix)}


def journal_values(fields: Fields) -> dict[tuple[str, str], str | None]:
    """Return those of these values that the journal holds."""
    names = [name for name in fields if not name.startswith((DECISION, SET, COLUMN))]
    return {(name, clip_id): value for name in names for clip_id, value in fields[name].items()}


def write_sets_and_columns(dataset: Dataset, fields: Fields, gone: Sequence[str]) -> None:
    """Store those of these values that are sets or joined columns. `gone` are the ids that no clip has any more."""
    for name, members in with_prefix(fields, SET).items():
        change_set(dataset, name, _loaded(members))
    before = read_column_values(dataset)
    columns = {clip_id: dict(values) for clip_id, values in before.items()}
    for name, values in with_prefix(fields, COLUMN).items():
        for clip_id, value in _loaded(values).items():
            columns.setdefault(clip_id, {})[name] = value
    for clip_id in gone:
        columns.pop(clip_id, None)
    if columns != before:
        write_column_values(dataset, columns)


def _loaded(values: Mapping[str, str | None]) -> dict[str, Any]:
    return {clip_id: None if text is None else json.loads(text) for clip_id, text in values.items()}
