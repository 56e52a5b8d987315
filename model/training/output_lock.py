"""Only the newest attempt of a run may write to its output.

A lock keeps other runs out: a file lock where all machines see it, and a lease elsewhere. An attempt that its launcher
has given up may be frozen with the lock in its hand, so the next attempt of the same run takes the lock from it.

Each attempt writes its number into `.attempt.json`, once. Before every change to the output it reads that file again,
and raises `Replaced` if a later attempt has written there. The lease cannot tell: a late renewal would overwrite it.
"""

import fcntl
import json
import logging
import os
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

import torch.distributed as dist

from curation.dataset.file_lock import shares_locks
from curation.dataset.lease import Held, leased
from curation.dataset.storage import Storage
from model.data.faults import is_passing, retry
from model.training._first_rank import on_first_rank
from model.training.run_file.config_file import ConfigError

log = logging.getLogger("clipmill.train")
RUN_ID = "CLIPMILL_RUN_ID"
"""The environment variable that has the same value in all attempts of one launch."""
_RECORD, _LOCK = ".attempt.json", ".lock"
_TRUSTED_S = 0.5  # far less than a launcher takes to give a rank up and to start the next attempt
_Result = TypeVar("_Result")


class Replaced(Exception):
    """A later attempt writes to the output now. This one must end without writing anything."""


class _Record(NamedTuple):
    number: int = 0
    id: str = ""
    run: str = ""


@dataclass
class _Attempt:
    output: Storage
    is_first_rank: bool
    record: _Record | None = None  # until it has the lock
    is_replaced: bool = False
    checked_at: float = 0.0

    def is_current(self) -> bool:
        """Read the record. Raises OSError."""
        mine = self.record
        if mine is not None and not self.is_replaced:
            self.checked_at = time.monotonic()
            found = _read_record(self.output)
            # On another machine, a cache may still have the record of an earlier attempt.
            is_later = self.is_first_rank or found.number >= mine.number
            if is_later and found.id not in ("", mine.id):
                self.is_replaced = True
        return not self.is_replaced

    def raise_if_replaced(self) -> None:
        if self.is_replaced:
            raise Replaced(f"{self.output.root}: a later attempt has taken over, so this one ends without writing")


_attempt: _Attempt | None = None  # a process takes part in one run at a time


@contextmanager
def own_output(output: str, group: Any, way_out: str, *, takes_over: bool = True) -> Iterator[None]:
    """Be the current attempt in `output` while the block runs. All ranks of the gloo group enter it together.

    Args:
        way_out: the advice if another run is there.
        takes_over: whether to replace an attempt that has the same `RUN_ID`.

    Raises:
        ConfigError: another run is there, or the output cannot be written to.
        OSError: its store stays down.
    """
    global _attempt
    attempt = _Attempt(Storage(output), is_first_rank=dist.get_rank() == 0)
    run = os.environ.get(RUN_ID) if takes_over else None
    with ExitStack() as locks:
        attempt.record = on_first_rank(lambda: _claim(attempt, run or secrets.token_hex(8), locks, way_out), group)
        before, _attempt = _attempt, attempt
        try:
            yield
        finally:
            _attempt = before


def check_current() -> None:
    """Raise `Replaced` if this attempt is no longer the current one. This is cheap enough for every line of a log.

    It never waits for a store. There, it repeats what the last write or the lease's last renewal has found.
    """
    if _attempt is None:
        return
    if _attempt.output.is_local and time.monotonic() - _attempt.checked_at > _TRUSTED_S:
        try:
            _attempt.is_current()
        except OSError as error:
            log.debug("%s cannot be read: %s", _RECORD, error)
    _attempt.raise_if_replaced()


def guarded(change: Callable[[], _Result], what: str) -> _Result:
    """Make a change if this attempt is the current one, and try both again after a passing fault.

    Raises:
        Replaced: it is not, and nothing was changed.
    """

    def checked_change() -> _Result:
        confirm_current()
        return change()

    return retry(checked_change, what)


def confirm_current() -> None:
    """Read the record now. Raises Replaced, or OSError if it cannot be read."""
    if _attempt is not None:
        _attempt.is_current()
        _attempt.raise_if_replaced()


def _claim(attempt: _Attempt, run: str, locks: ExitStack, way_out: str) -> _Record:
    output = attempt.output

    def write_record() -> _Record:
        record = _Record(_read_record(output).number + 1, secrets.token_hex(8), run)
        output.write(_RECORD, json.dumps(record._asdict()).encode())
        return record

    what = f"locking {output.root}"
    try:
        is_locked = output.is_local and retry(lambda: _lock_folder(output, run, locks), what)
        if not (is_locked and shares_locks(output)):
            retry(lambda: locks.enter_context(leased(output, run=run, is_current=attempt.is_current)), what)
        return retry(write_record, what)
    except Held as error:
        raise ConfigError(f"{output.root}: {error}; {way_out}") from None
    except OSError as error:
        if is_passing(error):
            raise
        raise ConfigError(f"output: {output.root} cannot be written to: {error.strerror or error}") from error


def _lock_folder(output: Storage, run: str, locks: ExitStack) -> bool:
    """Take the file lock, which dies with the process. Returns False on a mount without locks. Raises Held."""
    output.make_folder()
    if _read_record(output).run == run:
        output.remove(_LOCK)  # a frozen predecessor keeps the lock of the old file
    try:
        file = locks.enter_context(output.local(_LOCK).open("a"))
        os.register_at_fork(after_in_child=file.close)  # decoding processes outlive a killed rank for a moment
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Held("another `clipmill train` is running there") from None
    except OSError:  # if the folder cannot be written to at all, the lease says so
        return False
    return True


def _read_record(output: Storage) -> _Record:
    try:
        return _Record(**json.loads(output.read(_RECORD)))
    except (FileNotFoundError, ValueError, TypeError):
        return _Record()
