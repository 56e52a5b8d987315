"""The one cache of open datasets. All selections of a dataset in a process share its `Catalog`."""

import os
import threading
import weakref
from pathlib import Path
from typing import Any

from curation.rules.rules import Rules
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.shared_split import save_decision
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.stamps import current_files
from pipelines.catalog.transaction import transaction


class Catalog:
    """An open dataset: its edits, and a snapshot of its tables that is replaced when their files change.

    Attributes:
        lock: held by whoever changes the dataset by what it has queried. Take it before a transaction on choices,
            never after. Readers need none.
    """

    def __init__(self, dataset: Dataset) -> None:
        self._start(dataset)

    def _start(self, dataset: Dataset) -> None:
        self.dataset = dataset
        self.edits = Edits(dataset)
        self.lock = threading.RLock()
        self._opening = threading.Lock()
        self._snapshot: Snapshot | None = None

    def now(self) -> Snapshot:
        """The tables as they are now. Raises DatasetError or SchemaError."""
        with self._opening:
            known = self._snapshot
            # Without any file, the stamps do not tell an empty dataset from a deleted one.
            if known is None or not known.files or known.files != current_files(self.dataset, self.edits):
                known = self._snapshot = Snapshot(self.dataset, self.edits)
            return known

    def decide(self, rules: Rules, name: str, seen: Rules | None = None) -> dict[str, Any]:
        """Save a decision on the clips of now, and return its record. `seen`: as for `save_decision`."""
        with self.lock, transaction(self.dataset):
            return save_decision(self.dataset, self.now(), rules, name, seen)

    def close(self) -> None:
        """Free the snapshot's memory; `now` reads it again."""
        self._snapshot = None

    def restart(self) -> None:
        """In a forked process: the parent's threads, which its connections and locks wait for, are not here."""
        _INHERITED.append(self._snapshot)  # never freed, because closing a connection joins those threads
        self._start(Dataset(self.dataset.storage.uri))

    def __reduce__(self) -> tuple[Any, ...]:
        return open_catalog, (self.dataset.storage.uri,)


_OPEN: weakref.WeakValueDictionary[tuple[str, str], Catalog] = weakref.WeakValueDictionary()
_INHERITED: list[Snapshot | None] = []


def open_catalog(dataset: str | Path | Dataset) -> Catalog:
    """The dataset's catalog, which lives as long as somebody holds it. Nothing is read yet."""
    where = dataset if isinstance(dataset, Dataset) else Dataset(dataset)
    return _OPEN.setdefault((where.storage.uri, str(where)), Catalog(where))  # messages name it as it was typed


def _after_fork() -> None:
    for catalog in list(_OPEN.values()):
        catalog.restart()


os.register_at_fork(after_in_child=_after_fork)
