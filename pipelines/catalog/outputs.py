"""The owners of what is made from a dataset outside transactions: the shards of an export, and a report.

Each writes through a claim in `.writing-KIND-NAME/`, also on a local disk. A takedown must not wait for them, so it
revokes their claims. It first writes its journal, and they first take their claims, so one of the two sees the other.
A trainer's folder can be anywhere, so no claim covers it. Its writer watches for a takedown, which waits for it.
"""

import logging
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

from curation.storage.attempts import OWNER, TASKS, claimed, revoke_runs
from curation.storage.fence import Revoked
from curation.storage.locks import Held, owned, tidying
from curation.storage.storage import Storage
from curation.storage.store_cache import afresh
from pipelines.catalog.dataset import Busy, Dataset, DatasetError
from pipelines.catalog.tables.locks import exclusive
from pipelines.catalog.tables.unfinished import JOB, MERGE, REMOVAL
from pipelines.catalog.transaction import transaction

_PREFIX = ".writing-"
_POLL_S = 0.5
log = logging.getLogger("clipmill.lease")


class _Taken(DatasetError):
    """Another command owns the export."""


def as_owner_of_export[T](storage: Storage, name: str, write: Callable[[], T], *, wait: bool = False) -> T:
    """Call `write` as the one writer of `shards/NAME` and its versions, and again if a takedown interrupts it.

    Raises:
        DatasetError: without `wait`, another command is writing to this export.
    """
    folder, run = f"{_PREFIX}shards-{name}", uuid.uuid4().hex

    def attempt(wait: bool = False) -> T:
        with ExitStack() as held:
            try:
                # With `is_current`, a lost lease fails the next write instead of ending the process.
                lock = owned(storage, f"{folder}.lock", folder=folder, wait=wait, run=run, is_current=lambda: True)
                held.enter_context(lock)
            except BlockingIOError, Held:
                place = storage.url(f"shards/{name}")
                raise _Taken(f"{place} is being exported by another clipmill: wait for it, or stop it") from None
            return write()

    try:
        return despite_removals(storage, attempt)
    except _Taken:
        if not wait:
            raise
    log.warning("waiting for another export of %s to end", storage.url(f"shards/{name}"))
    return despite_removals(storage, lambda: attempt(wait=True))


def as_owner_of_report(storage: Storage, name: str, write: Callable[[], None]) -> None:
    """Call `write` as the one writer of a decision's report, and again if a takedown interrupts it.

    There is no lock, which a frozen report could hold against a takedown. A later report replaces this one instead.
    """
    folder = f"{_PREFIX}report-{name}"

    def attempt() -> None:
        with tidying(storage, folder), claimed(storage, folder):
            write()

    try:
        despite_removals(storage, attempt)
    except Revoked as error:  # as when the report of one edit is overtaken by that of the next
        log.debug("the report was left to a later command (%s)", error)


def is_report_unfinished(storage: Storage, name: str) -> bool:
    """Return whether a decision's report is being written on a disk, or its writer was killed."""
    return storage.is_local and storage.exists(f"{_PREFIX}report-{name}")


def write_unless_removed(storage: Storage, before: list[Any], write: Callable[[], None]) -> None:
    """Make a short write under the lock on choices, unless a takedown has begun since `removals` returned `before`."""
    with exclusive(storage):
        if removals(storage) == before and not storage.exists(REMOVAL):
            write()


def revoke_outputs(storage: Storage) -> None:
    """Stop the writers of all exports and reports, with their tasks. Once this returns, they change nothing."""
    with afresh():
        for folder in storage.folders(""):
            if folder.startswith(_PREFIX):
                with tidying(storage, folder):
                    revoke_runs(Storage(storage.url(folder)), OWNER)
        revoke_runs(storage, TASKS)


def removals(storage: Storage) -> list[Any]:
    """Return what is different once a removal has begun."""
    stamps = storage.stamps("")
    return [stamps.get(REMOVAL), stamps.get("removed.jsonl")]


class RemovalWatch:
    """Waits for a running takedown, and then notices the next one."""

    def __init__(self, storage: Storage) -> None:
        _wait_for_removal(storage)
        self._storage, self._before, self._checked_at = storage, removals(storage), 0.0

    def check(self) -> None:
        """Raise Revoked if a takedown has begun."""
        with afresh():
            now = removals(self._storage)
        if now != self._before or now[0] is not None:
            raise Revoked(f"{self._storage.root}: a takedown has begun")
        self._checked_at = time.monotonic()

    def check_at_intervals(self) -> None:
        """For loops: on an object store, each check is a request."""
        if time.monotonic() - self._checked_at >= _POLL_S:
            self.check()


def despite_removals[T](storage: Storage, attempt: Callable[[], T]) -> T:
    """Call `attempt`, and again if a takedown has made it fail."""
    while True:
        before = removals(storage)
        try:
            return attempt()
        except OSError, DatasetError:  # its claim is revoked, or what it needs is gone or locked
            with afresh():
                if removals(storage) == before:
                    raise
                _wait_for_removal(storage)


def _wait_for_removal(storage: Storage) -> None:
    """Wait until a removal has ended, or finish it if its command has died."""
    while storage.exists(REMOVAL):
        with suppress(Busy), transaction(Dataset(storage.root), tables=True, resumes=[JOB, MERGE]):
            return
        time.sleep(_POLL_S)
