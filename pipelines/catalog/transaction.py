"""Recovery of interrupted changes."""

from pkgutil import resolve_name

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.unfinished import REMOVAL

_FINISHERS = {REMOVAL: "pipelines.changes.removal.remove:finish_removal"}


def finish_removal(dataset: Dataset) -> None:
    """Finish an interrupted removal. The caller holds the dataset's lock."""
    if dataset.storage.exists(REMOVAL):
        resolve_name(_FINISHERS[REMOVAL])(dataset)
