"""Freezes a writer before one call to the file system, and lets a successor take over meanwhile.

The successor stands for another machine: it sees no file lock, and takes the owner for dead.
"""

import builtins
import os
import threading
from functools import partial
from itertools import count

import pytest

from curation.storage import fence
from curation.storage import locks as lease
from curation.storage.attempts import PREFIX, SPARES
from curation.storage.locks import owned
from curation.storage.store_cache import afresh
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.outputs import revoke_outputs
from pipelines.catalog.tables.locks import TABLES_LOCK
from pipelines.errors import JobFailed, Refused

ON_DISK = [(builtins, "open"), *((os, name) for name in ("mkdir", "replace", "link", "unlink", "remove", "rmdir"))]
ON_STORE = ("pipe_file", "put_file", "cp_file", "rm_file", "rm", "call_s3", "info")
_NOT_CONTENT = (PREFIX, f"/{SPARES}/", "/.tmp-", ".lock", lease.NAME)


def contents(storage):
    storage.fs.invalidate_cache()
    return {path: storage.fs.cat_file(path) for path in storage.fs.find(storage.base) if _is_content(path)}


def _is_content(path):
    return not any(mark in path for mark in _NOT_CONTENT)


def take_over(storage, write=lambda storage: None):
    with fence.using([]), afresh(), owned(storage, TABLES_LOCK):
        with owned(storage, ".decisions.lock", folder="decisions"):
            pass
        revoke_outputs(storage)
        write(storage)


def _changed_paths(name, arguments, options):
    """Return the files that a call creates, replaces or deletes."""
    if name == "call_s3":
        return [each["Key"] for each in options.get("Delete", {}).get("Objects", ())]
    if name == "open":
        mode = arguments[1] if arguments[1:] else options.get("mode", "r")
        return [] if mode in ("r", "rb") else [str(arguments[0])]
    places = {"replace": (0, 1), "link": (1,), "put_file": (1,), "cp_file": (1,), "info": (), "mkdir": (), "rmdir": ()}
    return [str(arguments[place]) for place in places.get(name, (0,))]


def is_replaced(storage, work, number, successor=lambda storage: None, *, only_changes=False):
    """Run `work`, replace it before this call, and check that it changes nothing. Return False if it made fewer calls.

    The successor keeps its locks, so the writer gets no new claim. On a store, one more owner follows before the check.
    `only_changes`: count only the calls that change a file that stays, and not those that prepare it.
    """
    calls, expected, thread = count(), {}, threading.RLock()
    state = "running"

    def is_counted(name, arguments, options):
        if storage.is_local and storage.base not in str(arguments[:2]):
            return False
        return not only_changes or any(map(_is_content, _changed_paths(name, arguments, options)))

    def frozen(name, call, *arguments, **options):
        nonlocal state
        if state == "frozen":  # the successor, which has threads of its own
            return call(*arguments, **options)
        with thread:
            paths = _changed_paths(name, arguments, options)
            if state == "replaced" and name in ("replace", "pipe_file") and paths[-1].endswith(f"/{fence.OPEN}"):
                raise OSError("the successor has the lock")
            if state == "running" and is_counted(name, arguments, options) and next(calls) == number:
                state = "frozen"
                take_over(storage, successor)
                expected.update(contents(storage))
                if options.get("mode") == "create":  # it arrives where the successor has no such file
                    expected.setdefault(paths[0], arguments[1])
                state = "replaced"
            return call(*arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in ON_DISK if storage.is_local else [(storage.fs, name) for name in ON_STORE]:
            patch.setattr(owner, name, partial(frozen, name, getattr(owner, name)))
        try:
            work()
        except OSError, DatasetError, JobFailed, Refused:
            if state != "replaced":
                raise
    if state != "replaced":
        return False
    if not storage.is_local:
        take_over(storage)
    assert contents(storage) == expected, f"it wrote after it was replaced at call {number}"
    return True
