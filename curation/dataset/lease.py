"""A lock on an object store, which has none: a small object says who writes below it, and is renewed while they do.

    with leased(storage): ...

Who finds the object waits to see whether it changes: if it does, its owner lives, and `Held` is raised. One whose owner
has died (at once, if that was a process of this container; else after `SILENT_S` without a renewal) is replaced. No
clocks are compared. A process that finds that it was replaced, because it was cut off from the store for so long, ends
itself on the spot: what it would write from then on is another's to write.
"""

import json
import logging
import os
import secrets
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from curation.dataset.storage import Storage

NAME = ".lease.json"
RENEW_S = 10.0
SILENT_S = 60.0
_SETTLE_S = 3.0  # two who replace an object at the same moment see after this whose was last
_LOST = 75  # exit code: EX_TEMPFAIL
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
log = logging.getLogger("clipmill.lease")


class Held(Exception):
    """Somebody else holds it. The message says who."""


@contextmanager
def leased(storage: Storage, *, run: str = "", is_current: Callable[[], bool] | None = None) -> Iterator[None]:
    """Hold the lease of a folder on an object store while the block runs.

    Args:
        run: names a run whose attempts follow each other. A holder of the same run is replaced at once.
        is_current: for a holder that guards its own writes. The lease is renewed while this is true, also over the late
            renewal of a replaced holder, and losing it does not end the process.

    Raises:
        Held: somebody else holds it.
        OSError: the store does not answer.
    """
    mine = _acquire(storage, run)
    over = threading.Event()
    thread = threading.Thread(target=_renew, args=(storage, mine, over, is_current), daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
        try:
            # A late renewal may have put this holder's name back on the lease of its successor.
            is_replaced = is_current is not None and not is_current()
            if not is_replaced and _read(storage).get("id") == mine["id"]:
                storage.remove(NAME)
        except OSError as error:  # it must not hide how the block has ended
            log.warning("%s: the lease could not be released (%s); it ends in %g s", storage.root, error, SILENT_S)


def _acquire(storage: Storage, run: str) -> dict[str, Any]:
    mine = {"id": secrets.token_hex(8), "host": socket.gethostname(), "pid": os.getpid(), "renewed": 0}
    mine |= {"born": _born(os.getpid()), "namespace": _namespace(), "run": run}
    found = _read(storage)  # a store that knows no condition would replace it
    if run and found.get("run") == run:
        storage.write(NAME, _bytes(mine))
        return mine
    if not found:
        with suppress(FileExistsError):
            storage.create(NAME, _bytes(mine))
            return mine if _is_exclusive(storage, mine) else _settled(storage, mine)
        found = _read(storage)
    if found == mine:  # created by the first of two tries, of which the store said that it failed
        return mine
    if found and not _is_dead(found):
        _watch(storage, found)
    storage.write(NAME, _bytes(mine))
    return _settled(storage, mine)


def _is_exclusive(storage: Storage, mine: dict[str, Any]) -> bool:
    """Whether the store keeps to `create`: some that speak S3 ignore `If-None-Match`, and replace what is there."""
    try:
        storage.create(NAME, _bytes(mine))
    except FileExistsError:
        return True
    log.warning(
        "%s: this store ignores If-None-Match, so two runs could begin at once; waiting %g s to rule that out",
        storage.root,
        _SETTLE_S,
    )
    return False


def _settled(storage: Storage, mine: dict[str, Any]) -> dict[str, Any]:
    """What was written, when it is still there after a while. Raises Held when somebody else wrote later."""
    time.sleep(_SETTLE_S)
    if (found := _read(storage)) != mine:
        raise Held(_said_of(found))
    return mine


def _watch(storage: Storage, owner: dict[str, Any]) -> None:
    """Wait until the owner has been silent for so long that it must be dead. Raises Held when it is not."""
    log.warning(
        "%s: %s; waiting up to %g s to see whether it is still running", storage.root, _said_of(owner), SILENT_S
    )
    began = time.monotonic()
    while time.monotonic() - began < SILENT_S:
        time.sleep(min(RENEW_S / 2, SILENT_S))
        found = _read(storage)
        if not found:
            return
        if found != owner:
            raise Held(_said_of(found))


def _renew(
    storage: Storage, mine: dict[str, Any], over: threading.Event, is_current: Callable[[], bool] | None
) -> None:
    while not over.wait(RENEW_S):
        try:
            if is_current is not None:
                if not is_current():
                    return
            elif (found := _read(storage)).get("id") != mine["id"]:
                log.critical("%s: process %s on %s has taken over", storage.root, found.get("pid"), found.get("host"))
                os._exit(_LOST)
            mine["renewed"] += 1
            storage.write(NAME, _bytes(mine))
        except OSError as error:
            log.warning("%s: the lease could not be renewed (%s); trying again", storage.root, error)


def _is_dead(owner: dict[str, Any]) -> bool:
    """Whether the owner was a process that this one could see, and is no more. Containers may share a hostname."""
    is_visible = _namespace() is not None and owner.get("namespace") == _namespace()
    return is_visible and _born(owner.get("pid")) != owner.get("born")


def _namespace() -> str | None:
    """What processes that see each other have in common: the machine's boot, the PID namespace and the user."""
    try:
        return f"{_BOOT_ID.read_text().strip()} {os.readlink('/proc/self/ns/pid')} {os.getuid()}"
    except OSError:
        return None


def _born(pid: object) -> str | None:
    """What tells a process from a later one of the same number: when the machine and the process started."""
    try:
        boot = _BOOT_ID.read_text().strip()
        return f"{boot} {Path(f'/proc/{pid}/stat').read_text().rpartition(')')[2].split()[19]}"
    except (OSError, IndexError):
        return None


def _said_of(owner: dict[str, Any]) -> str:
    return f"process {owner.get('pid')} on {owner.get('host')} is writing to it now"


def _read(storage: Storage) -> dict[str, Any]:
    """What the object says; empty without one."""
    storage.fs.invalidate_cache()
    try:
        return dict(json.loads(storage.read(NAME)))
    except (FileNotFoundError, ValueError, TypeError):
        return {}


def _bytes(content: dict[str, Any]) -> bytes:
    return json.dumps(content).encode()
