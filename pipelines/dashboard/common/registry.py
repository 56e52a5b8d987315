"""The datasets and runs that a dashboard shows. Nothing else on the machine can be named by a request."""

import os
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import PurePosixPath
from typing import NamedTuple

from fastapi import HTTPException

from curation.dataset.column_reader import SchemaError
from curation.fetch.location import local_path
from curation.rules.rules import RulesError
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.scores.part_cache import use_server_memory
from pipelines.dashboard.common.datasets import OpenDataset

_MOST_OPEN = 8  # datasets whose sums and samples are held in memory


class Registry:
    """The datasets by the name that links use.

    Given a list of places, a name is the last part of the path, numbered where two are the same. Given a callable, it
    is asked at every request and says {name: place}: a service lists the datasets of its jobs, and whom it lets see
    which is its own affair. A dataset that is no longer listed cannot be named any more.

    Attributes:
        train_link: the page that starts a run on `{dataset}`, where the application has one.
    """

    def __init__(self, roots: Iterable[str] | Callable[[], Mapping[str, str]]) -> None:
        use_server_memory()
        self.train_link = ""
        if callable(roots):
            self._listed = roots
        else:
            named = _named(roots)
            self._listed = lambda: named
        self._lock = threading.Lock()
        self._known: dict[str, OpenDataset] = {}  # the one used last is the last one

    def _now(self) -> list[OpenDataset]:
        listed = self._listed()
        with self._lock:
            for name in [name for name, each in self._known.items() if listed.get(name) != str(each.dataset)]:
                self._known.pop(name).close()
            for name, root in listed.items():
                if name not in self._known:
                    self._known[name] = OpenDataset(name, Dataset(root))
            return [self._known[name] for name in listed]

    def __iter__(self) -> Iterator[OpenDataset]:
        return iter(self._now())

    def __len__(self) -> int:
        return len(self._listed())

    def names_by_place(self) -> dict[str, str]:
        """Return the name of each dataset by its `real_place`."""
        return {real_place(root): name for name, root in self._listed().items()}

    def get(self, name: str) -> OpenDataset | None:
        """The dataset of that name, if it is one of those shown. Others that were not asked for lately are closed."""
        self._now()
        with self._lock:
            found = self._known.pop(name, None)
            if found is not None:
                self._known[name] = found
            idle = [each for each in self._known.values() if each.is_open][:-_MOST_OPEN]
        for each in idle:
            each.close()
        return found


class ListedRun(NamedTuple):
    """A run's output. A service also knows its `state`, such as "queued", and a sentence about that."""

    output: str
    state: str = ""
    detail: str = ""


class Runs:
    """The training runs by the name that links use, given as a `Registry`'s datasets are."""

    def __init__(self, outputs: Iterable[str] | Callable[[], Mapping[str, str | ListedRun]] = ()) -> None:
        if callable(outputs):
            self._listed = outputs
        else:
            named = _named(outputs)
            self._listed = lambda: named

    def listed(self) -> dict[str, ListedRun]:
        return {name: ListedRun(run) if isinstance(run, str) else run for name, run in self._listed().items()}

    def state_of(self, name: str) -> tuple[str, str]:
        """Return what the service says of a run, if anything."""
        run = self.listed().get(name, ListedRun(""))
        return run.state, run.detail


def real_place(root: str) -> str:
    """Return one spelling for all that name the same folder. Nothing is opened for it."""
    path = local_path(root)
    return root.rstrip("/") if path is None else os.path.realpath(path)


def _named(roots: Iterable[str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for root in roots:
        leaf = PurePosixPath(root.rstrip("/").rpartition("://")[2] or root).name or "dataset"
        name, k = leaf, 2
        while name in found:
            name, k = f"{leaf}-{k}", k + 1
        found[name] = root
    return found


# ----------------------------------------------------------------------------------------------------------------------
# The dataset that a request names, and its faults as HTTP errors.

FAULTS = (DatasetError, RulesError, SchemaError, OSError)


@contextmanager
def opened_dataset(registry: Registry, name: str) -> Iterator[OpenDataset]:
    """Yield it pinned, so that no other request changes its snapshot."""
    data = registry.get(name)
    if data is None:
        raise HTTPException(404, f"there is no dataset called {name} here")
    try:
        yield data.pinned()
    except FAULTS as error:
        raise HTTPException(400, without_secrets(str(error))) from None
