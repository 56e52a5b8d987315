"""The files that say that a change of a dataset has begun and not ended. `transaction` finishes these."""

from typing import NamedTuple

from curation.dataset import parts, versions
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.dataset import Dataset, DatasetError

REMOVAL = versions.REMOVAL
"""The plan of a removal: see `pipelines.changes.removal.remove`."""
PRUNING = ".pruning"
"""Is there until the tars of pruned clips are deleted: see `pipelines.changes.removal.prune`."""
WRITES = "edits/unfinished.json"
"""The choices that are being written: see `pipelines.choices.clip_changes`."""
HELD = "edits/held.json"
"""A `Held`, which is there while a job or a merge changes the clips of videos with choices."""
JOB, MERGE = "curate", "merge"


class Held(NamedTuple):
    """Says which command is at work, and has a digest of the tables that the choices have last followed."""

    command: str
    tables: str = ""


def read_held(dataset: Dataset) -> Held | None:
    """A damaged file is taken to say that all is still to do. Only a merge changes the clips of a merged dataset."""
    try:
        held = parse_record(Held, dataset.storage.read(HELD), dataset.storage.url(HELD))
    except FileNotFoundError, NotADirectoryError:
        return None
    except DamagedRecord:
        held = None
    if held is None or held.command not in (JOB, MERGE):
        return Held(MERGE if dataset.storage.exists(parts.NAME) else JOB)
    return held


def check_finished(dataset: Dataset) -> None:
    """Raise DatasetError while a removal or a merge is unfinished, since the clips may not yet be as people decided."""
    if dataset.storage.exists(REMOVAL):
        raise DatasetError(f"{dataset}: `clipmill remove` is running or did not finish; run its command again")
    if (held := read_held(dataset)) and held.command == MERGE:
        raise DatasetError(f"{dataset}: `clipmill merge` is running or did not finish; run its command again")
