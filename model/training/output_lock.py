"""Only the newest attempt of a run may write to its output.

The first rank owns it (`curation.storage.locks`), and all ranks write through its claim. An attempt that its launcher
has given up may be frozen with the lock in its hand, so the next attempt of the same run takes the lock from it.
`.attempt.json` names that run, and its number tells a rank that it has been replaced.
"""

import json
import os
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from curation.storage import attempts
from curation.storage.fence import Revoked
from curation.storage.locks import Held, owned
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from model.data.faults import is_passing, retry
from model.training._groups import on_first_rank
from model.training.run_file.config_file import ConfigError

RUN_ID = "CLIPMILL_RUN_ID"
"""The environment variable that has the same value in all attempts of one launch."""
_RECORD, _LOCK = ".attempt.json", ".lock"
_REPLACED = "a later attempt has taken over, so this one ends without writing"
_TRUSTED_S = 0.5  # far less than a launcher takes to give a rank up and to start the next attempt


class Replaced(Exception):
    """A later attempt writes to the output now. This one must end without writing anything."""


class _Record(NamedTuple):
    number: int = 0
    id: str = ""
    run: str = ""


@dataclass
class _Attempt:
    output: Storage
    number: int = 0  # until it has the lock
    is_replaced: bool = False
    checked_at: float = 0.0

    def is_current(self) -> bool:
        """Read the record. Raises OSError."""
        self.checked_at = time.monotonic()
        if 0 < self.number < _read_record(self.output).number:
            self.is_replaced = True
        return not self.is_replaced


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
    attempt, before = _Attempt(Storage(output)), _attempt
    run = os.environ.get(RUN_ID) if takes_over else None
    with ExitStack() as locks:
        attempt.number, claim = on_first_rank(
            lambda: _take(attempt, run or secrets.token_hex(8), locks, way_out), group
        )
        locks.callback(attempts.begin, attempts.Attempt())
        attempts.begin(claim)
        _attempt = attempt
        try:
            yield
        finally:
            _attempt = before


def check_current() -> None:
    """Raise `Replaced` if a later attempt is known. It never waits for a store, so every line of a log can ask."""
    if _attempt and _attempt.output.is_local and time.monotonic() - _attempt.checked_at > _TRUSTED_S:
        with suppress(OSError):
            _attempt.is_current()
    if _attempt and _attempt.is_replaced:
        raise Replaced(f"{_attempt.output.root}: {_REPLACED}")


def guarded[Result](change: Callable[[], Result], what: str) -> Result:
    """Make a change, and try it again after a transient fault. Raises Replaced, and then has changed nothing."""

    def checked_change() -> Result:
        confirm_current()
        return change()

    try:
        return retry(checked_change, what)
    except Revoked:
        if _attempt and _read_record(_attempt.output).number < _attempt.number:
            raise FileNotFoundError(f"{what}: this rank does not see the run's output; share that folder") from None
        raise Replaced(f"{what}: {_REPLACED}") from None


def confirm_current() -> None:
    """Read the record now. Raises Replaced, or OSError if it cannot be read."""
    if _attempt and not _attempt.is_current():
        check_current()


def _take(attempt: _Attempt, run: str, locks: ExitStack, way_out: str) -> tuple[int, attempts.Attempt]:
    output = attempt.output

    def lock() -> None:
        output.make_folder()
        if _read_record(output).run == run and output.is_local:
            output.local(_LOCK).unlink(missing_ok=True)  # a frozen predecessor keeps the lock of the old file
        try:
            locks.enter_context(owned(output, _LOCK, run=run, is_current=attempt.is_current))
        except BlockingIOError:
            raise Held("another `clipmill train` is running there") from None

    def write_record() -> int:
        record = _Record(_read_record(output).number + 1, secrets.token_hex(8), run)
        output.write(_RECORD, json.dumps(record._asdict()).encode())
        return record.number

    try:
        retry(lock, f"locking {output.root}")
        return retry(write_record, f"locking {output.root}"), attempts.shared_claim()
    except (Held, Revoked) as error:
        raise ConfigError(f"{output.root}: {error}; {way_out}") from None
    except OSError as error:
        if is_passing(error):
            raise
        raise ConfigError(f"output: {output.root} cannot be written to: {error.strerror or error}") from error


def _read_record(output: Storage) -> _Record:
    try:
        return parse_record(_Record, output.read(_RECORD), output.url(_RECORD))
    except FileNotFoundError, DamagedRecord:
        return _Record()
