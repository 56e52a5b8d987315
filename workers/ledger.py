"""The actor on the driver's node that readers turn to: with word of a timeout, and to compare their input files."""

import os
from functools import lru_cache
from typing import Any

import ray

from curation.fetch.identity import combined, local_version, source_id

_FILES_AT_ONCE = 8


@ray.remote(num_cpus=0, max_concurrency=_FILES_AT_ONCE)
class Ledger:
    """Sources that ran out of time, told by the actors and asked for by the driver."""

    def __init__(self) -> None:
        self._overdue: list[str] = []

    def note_overdue(self, uri: str) -> None:
        """A source's time is up; the process that worked on it ends next."""
        self._overdue.append(uri)

    def overdue(self) -> list[str]:
        """All sources noted so far."""
        return self._overdue

    def node(self) -> str:
        """Return the node that it runs on."""
        return _node()

    def version(self, path: str) -> int | None:
        """Return what changes whenever this file does; None if there is no such file."""
        return _version(path)

    def content(self, path: str) -> str | None:
        """Return the hash of this file's content."""
        return _content(path, _version(path))


def differs_from_drivers(ledger: Any, path: str) -> bool:
    """Return whether the driver has an input file that this node lacks, or of which it has another version.

    On shared storage, the files' times agree and nothing is read. Separate copies are compared by their content.
    """
    if _is_beside(ledger):
        return False
    ours, theirs = _version(path), ray.get(ledger.version.remote(path))
    if theirs is None or theirs == ours:
        return False
    return ours is None or _drivers_content(ledger, path, theirs) != _content(path, ours)


def _node() -> str:
    return str(ray.get_runtime_context().get_node_id())


@lru_cache(1)
def _is_beside(ledger: Any) -> bool:
    return bool(ray.get(ledger.node.remote()) == _node())


def _version(path: str) -> int | None:
    try:
        return local_version(os.stat(path))
    except OSError:
        return None


@lru_cache(1)  # the videos of an archive come one after the other
def _drivers_content(ledger: Any, path: str, version: int) -> str | None:
    return ray.get(ledger.content.remote(path))  # type: ignore[no-any-return]


@lru_cache(_FILES_AT_ONCE)
def _content(path: str, version: int | None) -> str | None:
    try:
        if os.path.isdir(path):  # of frames, or of a stream's segments
            return str(combined(*sorted(f"{entry.name} {entry.stat().st_size}" for entry in os.scandir(path))))
        if not os.path.isfile(path):  # to open a pipe would wait for whoever writes to it
            return None
        with open(path, "rb") as file:
            return source_id(file, os.path.getsize(path))
    except OSError:
        return None
