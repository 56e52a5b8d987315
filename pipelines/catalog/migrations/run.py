"""Bring a dataset's records to today's form: the first transaction rewrites them, and until then readers do in memory.

`format.json` has the number of the last step that a dataset has had. It is written after the records, and a step leaves
today's form as it is. So after a kill, or beside a reader, a step can only be applied once too often.
"""

import json
from contextlib import suppress
from typing import Any

import yaml

from curation.data_files import read_yaml
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.dataset import Dataset, is_dataset
from pipelines.catalog.migrations.steps import STEPS, Step

FORMAT_FILE = "format.json"
CREATED_FILES = (FORMAT_FILE, *(step.file for step in STEPS.values() if step.creates))
"""Those that a transaction can leave in the folder of a job that has not begun."""


def stored_format(storage: Storage) -> int:
    """Return the dataset's format, which is 1 if it names none. Raises NewerFormat."""
    with suppress(FileNotFoundError, NotADirectoryError, DamagedRecord):
        record = parse_record(dict, storage.read(FORMAT_FILE), storage.url(FORMAT_FILE), newest=max(STEPS))
        return int(record.get("format", 1))
    return 1


def read_migrated(storage: Storage, name: str) -> bytes:
    """Return a dataset's JSON or YAML file in today's form, and change nothing. Raises FileNotFoundError."""
    if not any(step.file == name for step in STEPS.values()):
        return storage.read(name)
    steps = [step for step in _pending(storage) if step.file == name]
    data = _read(storage, name)
    for step in steps:
        with suppress(DamagedRecord):  # the caller names the damage, and the way out
            data = _apply(step, storage, data)
    if data is None:
        raise FileNotFoundError(storage.url(name))
    return data


def needs_migration(dataset: Dataset) -> bool:
    """Return whether there is a dataset, and a step that it has not had. Raises NewerFormat."""
    return bool(_pending(dataset.storage)) and is_dataset(dataset)


def migrate(storage: Storage) -> None:
    """Run the steps that a dataset has not had. The caller holds the lock on its choices.

    A damaged record must not stop a takedown. Its reader names the damage, and the next transaction tries again.
    """
    before = stored_format(storage)
    reached = max(STEPS)
    for number, step in STEPS.items():
        if number <= before:
            continue
        stored = _read(storage, step.file)
        try:
            migrated = _apply(step, storage, stored)
        except DamagedRecord:
            migrated, reached = stored, min(reached, number - 1)
        if migrated is not None and migrated != stored:
            storage.write(step.file, migrated)
    if reached > before:
        _note_format(storage, reached)


def note_newest_format(storage: Storage) -> None:
    """Record that a dataset needs no step."""
    _note_format(storage, max(STEPS))


def _note_format(storage: Storage, number: int) -> None:
    storage.write(FORMAT_FILE, json.dumps({"format": number}).encode())


def _pending(storage: Storage) -> list[Step]:
    done = stored_format(storage)
    return [step for number, step in STEPS.items() if number > done]


def _read(storage: Storage, name: str) -> bytes | None:
    try:
        return storage.read(name)
    except FileNotFoundError, NotADirectoryError:
        return None


def _apply(step: Step, storage: Storage, data: bytes | None) -> bytes | None:
    """Return the file after a step, which is the same bytes if the step has nothing to do."""
    if (data is None) != step.creates:
        return data
    is_yaml = step.file.endswith(".yaml")
    try:
        record: dict[str, Any] = {}
        if data is not None:
            record = read_yaml(data) if is_yaml else parse_record(dict, data, storage.url(step.file))
        migrated = step.migrate(record, Dataset(storage.root))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise DamagedRecord(f"{storage.url(step.file)}: {error!r}") from None
    if migrated is None:
        return data
    return (yaml.safe_dump(migrated, sort_keys=False) if is_yaml else json.dumps(migrated)).encode()
