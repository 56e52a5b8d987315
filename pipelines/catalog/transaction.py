"""The one way to change a dataset, and the matching way to read one.

    with transaction(dataset):                # choices and decisions: waits for its turn, also beside a running job
    with transaction(dataset, tables=True):   # the tables, the media and the job too: refused beside another one
    open_for_reading(dataset)

A change of several files first writes down what it will do (`tables.unfinished`). Whichever transaction comes next
finishes that, in the order of `_recover`. Only a merge, and a job's remaining videos, need their own command again.
A transaction on the tables also gives the clips that were stored the manual choices about their frames.
"""

import logging
import os
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress

from curation.scratch import clear_abandoned
from curation.storage.attempts import lost_files, revoke_runs
from curation.storage.store_cache import afresh, as_listed
from pipelines import hooks
from pipelines.catalog.dataset import Busy, Dataset, DatasetError, check_is_dataset
from pipelines.catalog.migrations.run import migrate, needs_migration, stored_format
from pipelines.catalog.tables.commit import finish_compaction
from pipelines.catalog.tables.locks import UNWRITABLE, exclusive, tables_locked
from pipelines.catalog.tables.unfinished import HELD, JOB, MERGE, PRUNING, REMOVAL, WRITES, check_finished

Show = Callable[[str], None]
"""Is told what is being done, in a few words."""

log = logging.getLogger("clipmill.job")

LISTENERS: list[Callable[[Dataset], None]] = []
"""Are told of each dataset whose transaction has ended. They must not wait, or change it."""


class _Open(threading.local):
    """The uris of the datasets whose tables and whose choices this thread has locked, or whose choices it recovers."""

    def __init__(self) -> None:
        self.tables: set[str] = set()
        self.choices: set[str] = set()
        self.recovering: set[str] = set()


_open = _Open()
os.register_at_fork(after_in_child=_open.__init__)  # type: ignore[misc]


@contextmanager
def transaction(
    dataset: Dataset, *, tables: bool = False, resumes: Collection[str] = (), show: Show = log.info
) -> Iterator[list[str]]:
    """Lock and migrate the dataset, finish what was interrupted, and give a list of warnings. It may be nested.

    Whoever also needs a catalog's lock takes it after `tables`, and before a transaction without them.

    Args:
        tables: lock `clips/`, `sources/`, `media/` and `job.yaml`. Choices then change in nested transactions, so that
            people can work meanwhile.
        resumes: with `tables`, the commands (`JOB`, `MERGE`) whose unfinished work stays as it is. Without `JOB`,
            the choices follow the stored clips when the block begins and when it ends, also in a nested one.

    Raises:
        DatasetError: there is no dataset, another process has its tables, or a merge into it is unfinished.
    """
    uri, follows = dataset.storage.uri, tables and JOB not in resumes
    is_nested = not tables and uri in _open.choices  # what was listed since is still true
    with nullcontext() if is_nested else afresh(), ExitStack() as locks:
        if tables and uri not in _open.tables:
            locks.enter_context(tables_locked(dataset.storage))
            locks.enter_context(_among(_open.tables, uri))
            _recover(dataset, resumes, show)
        elif not tables and uri not in _open.choices:
            locks.enter_context(_choices_locked(dataset))
            locks.enter_context(_among(_open.choices, uri))
            _migrate(dataset)
        warnings = hooks.call("after_storing", dataset) if follows else []
        yield warnings
        if follows and _exists(dataset, HELD):
            warnings += hooks.call("after_storing", dataset)
    for listener in LISTENERS[:]:
        listener(dataset)


@as_listed()
def open_for_reading(dataset: Dataset, *, settled: bool = False) -> None:
    """Let every clip have its choices, wherever a change was interrupted.

    Args:
        settled: for exports and merges, which must not pass on a clip that was removed or dropped. Finish a removal
            too, and raise DatasetError while a removal is running or a merge is unfinished.
    """
    uri = dataset.storage.uri
    if uri in _open.choices | _open.recovering:
        return
    stored_format(dataset.storage)  # refuses a newer one
    undo_late_deletions(dataset)
    is_own = uri in _open.tables  # that transaction has recovered, and the work that is unfinished now is its own
    if settled and not is_own and dataset.storage.exists(REMOVAL):
        try:
            with transaction(dataset, tables=True, resumes=[JOB, MERGE]):
                pass
        except Busy:
            check_finished(dataset)
    if dataset.storage.exists(WRITES) or (not is_own and dataset.storage.exists(HELD)):
        _finish_choices(dataset)
    if settled and not is_own:
        check_finished(dataset)


def finish_interrupted_removal(dataset: Dataset) -> None:
    """For servers, which must not go on showing the video. They serve the dataset also if this cannot be done."""
    if dataset.storage.uri in _open.tables | _open.choices | _open.recovering:
        return
    try:
        if dataset.storage.exists(REMOVAL):
            with suppress(Busy), transaction(dataset, tables=True, resumes=[JOB, MERGE]):
                pass
    except (DatasetError, OSError) as error:
        log.warning("an interrupted takedown is not complete: %s", error)


def undo_late_deletions(dataset: Dataset) -> None:
    """Restore the files that a replaced command has deleted from an object store. It locks only if there are some."""
    if lost_files(dataset.storage):
        with exclusive(dataset.storage):  # each new owner restores them
            pass


@as_listed()
def _recover(dataset: Dataset, resumes: Collection[str], show: Show) -> None:
    revoke_runs(dataset.storage)  # a killed command can have left workers behind
    clear_abandoned()  # and footage in the temporary folder
    _migrate(dataset)
    finish_compaction(dataset)  # also without a plan, to delete the files that were staged for one
    if dataset.storage.exists(REMOVAL):
        show("finishing an interrupted removal")
        with afresh():
            hooks.call("finish_removal", dataset, show)
    if dataset.storage.exists(WRITES) or dataset.storage.exists(HELD):
        _finish_choices(dataset)
    if dataset.storage.exists(PRUNING):
        show("finishing an interrupted prune")
        with afresh():
            hooks.call("finish_pruning", dataset, show)
    if MERGE not in resumes:
        check_finished(dataset)


def _migrate(dataset: Dataset) -> None:
    """A full disk must not stop a takedown or a prune. The next transaction then tries again."""
    try:
        if needs_migration(dataset):
            with exclusive(dataset.storage), as_listed():
                migrate(dataset.storage)
    except OSError as error:
        if error.errno not in UNWRITABLE:
            raise
        log.debug("%s is not migrated yet: %s", dataset, error)


def _finish_choices(dataset: Dataset) -> None:
    with afresh(), _among(_open.recovering, dataset.storage.uri):
        hooks.call("finish_choices", dataset)


@contextmanager
def _choices_locked(dataset: Dataset) -> Iterator[None]:
    """Recovery needs the catalog's lock, which comes first. So it runs before this lock is taken."""
    storage = dataset.storage
    if storage.uri not in _open.tables:
        check_is_dataset(dataset)
    while True:
        open_for_reading(dataset, settled=True)
        with exclusive(storage), as_listed():  # nobody else changes the choices now
            if storage.uri in _open.recovering or not storage.exists(WRITES):  # else its writer has died just now
                yield
                return


@as_listed()
def _exists(dataset: Dataset, name: str) -> bool:
    """For a file that is mostly missing, which otherwise takes an object store two requests."""
    return dataset.storage.exists(name)


@contextmanager
def _among(uris: set[str], uri: str) -> Iterator[None]:
    uris.add(uri)
    try:
        yield
    finally:
        uris.discard(uri)
