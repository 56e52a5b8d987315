"""A lock on an object store, which has none: a small object says who writes below it, and is renewed while they do.

Who finds the object waits to see whether it changes: if it does, its owner lives, and `Held` is raised. One whose owner
has died (at once, if that was a process of this container; else after `SILENT_S` without a renewal) is replaced. No
clocks are compared. The holder writes through a claim (`attempts`), also to renew and to release the lease.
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

from curation.dataset import _fence
from curation.dataset._fence import Revoked
from curation.dataset.attempts import claimed, with_claims
from curation.dataset.storage import Storage
from curation.dataset.store_cache import afresh
from curation.stored_records import DamagedRecord, parse_record

NAME = ".lease.json"
RENEW_S = 10.0
SILENT_S = 60.0
_SETTLE_S = 3.0  # two who replace an object at the same moment see after this whose was last
_POLL_S = 0.05
_LOST = 75  # exit code: EX_TEMPFAIL
_DAMAGED = {"id": None}
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
log = logging.getLogger("clipmill.lease")


class Held(Exception):
    """Somebody else holds it. The message says who."""


@contextmanager
def leased(
    storage: Storage,
    *,
    run: str = "",
    is_current: Callable[[], bool] | None = None,
    folder: str = "",
    wait: bool = False,
) -> Iterator[None]:
    """Hold the lease of a tree while the block runs. See `owner.owned` for the arguments. Raises Held, or OSError.

    A renewal that finds a successor ends the process, unless the holder has `is_current` and so stops by itself.
    """
    home, over = Storage(storage.url(folder)), threading.Event()
    with _fence.using([]), afresh():
        mine = _acquire(home, run, wait)

    def confirm() -> None:
        """Raise Held unless the lease is this holder's. A predecessor of 0.9, or on Azure, can renew it late."""
        found = _read(home)
        if found and found.get("id") not in (mine["id"], mine["replaces"]):
            raise Held(_said_of(found))

    def update(change: Callable[[], None]) -> bool:
        """Renew or release the lease, and return False if it is lost."""
        try:
            if is_current is None:
                confirm()
            elif not is_current():
                return False
            change()
        except (Held, Revoked):
            return False
        except OSError as error:
            log.warning("%s: the lease could not be updated (%s); it ends after %g s", home.root, error, SILENT_S)
        return True

    def renew() -> None:
        while not over.wait(RENEW_S):
            mine["renewed"] += 1
            if not update(lambda: home.write(NAME, _bytes(mine))) and is_current is None:
                log.critical("%s: another clipmill has taken over", home.root)
                os._exit(_LOST)

    with claimed(storage, folder, confirm):
        thread = threading.Thread(target=with_claims(renew), daemon=True)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()
            update(lambda: home.remove(NAME))


def _acquire(storage: Storage, run: str, wait: bool) -> dict[str, Any]:
    mine = {"id": secrets.token_hex(8), "host": socket.gethostname(), "pid": os.getpid(), "renewed": 0}
    mine |= {"born": _born(os.getpid()), "namespace": _namespace(), "run": run, "replaces": None}
    while (found := _read(storage)) != mine:  # a store may keep what it has reported as failed
        if not found:
            with suppress(FileExistsError):
                storage.create(NAME, _bytes(mine))
                storage.create(NAME, _bytes(mine))  # only a store that ignores the condition accepts this
                log.warning("%s: this store ignores If-None-Match; waiting to rule out a second run", storage.root)
                time.sleep(_SETTLE_S)
            continue
        mine["replaces"] = found.get("id")
        if run and found.get("run") == run:
            storage.write(NAME, _bytes(mine))
        elif found is _DAMAGED or _is_dead(found) or _stays_silent(storage, found, wait):
            storage.write(NAME, _bytes(mine))
            time.sleep(_SETTLE_S)
    return mine


def _stays_silent(storage: Storage, owner: dict[str, Any], wait: bool) -> bool:
    """Return whether the lease stays as it is for `SILENT_S`. Without `wait`, a renewal raises Held."""
    message = f"{storage.root}: {_said_of(owner)}; waiting up to {SILENT_S:g} s to see whether it is still running"
    log.log(logging.DEBUG if wait else logging.WARNING, "%s", message)
    began = time.monotonic()
    while (waited_s := time.monotonic() - began) < SILENT_S:
        time.sleep(max(_POLL_S, waited_s / 10))
        if (found := _read(storage)) != owner:
            if found and not wait:
                raise Held(_said_of(found))
            return False
    return True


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
        return parse_record(dict, storage.read(NAME), storage.url(NAME)) or _DAMAGED
    except FileNotFoundError:
        return {}
    except DamagedRecord:
        return _DAMAGED


def _bytes(content: dict[str, Any]) -> bytes:
    return json.dumps(content).encode()
