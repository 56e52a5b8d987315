"""What it takes to use torchrun's restarts: its agents keep one store across them, and restart after any exit code."""

import logging
import os
import secrets
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import torch.distributed as dist

from curation import watchdog

log = logging.getLogger("clipmill.train")
_AGENT_NAMES = ("torchrun", "torch.distributed.run", "torch.distributed.launch")
_POLL_S = 0.05
_BEAT_S = 1.0
_TO_BE_NAMED_S = 60.0  # in which the other ranks report a frozen one as frozen, before it is killed
_OWN_STORE = "TORCH_DISABLE_SHARE_RDZV_TCP_STORE"  # without it, only the first round is told the address of the store


def is_under_torchrun() -> bool:
    return "TORCHELASTIC_RUN_ID" in os.environ


def warn_of_defaults() -> None:
    """Name the variables that only a user can set, because the agent reads them."""
    if is_under_torchrun() and "TORCH_ELASTIC_SHUTDOWN_TIMEOUT" not in os.environ:
        log.warning(
            "by default torchrun kills its workers 30 s after SIGTERM, which a large checkpoint exceeds; "
            "start it with TORCH_ELASTIC_SHUTDOWN_TIMEOUT=600"
        )
    restarts_nodes = int(os.environ.get("TORCHELASTIC_MAX_RESTARTS", "0")) and os.environ["GROUP_WORLD_SIZE"] != "1"
    if restarts_nodes and os.environ.get(_OWN_STORE) != "1":
        log.warning("by default torchrun fails on all nodes when one joins later; start it with %s=1", _OWN_STORE)


@contextmanager
def killed_if_frozen(limit_s: Callable[[], float]) -> Iterator[None]:
    """Have this rank killed soon after it has been silent for the present limit of a hang.

    A frozen rank ignores SIGTERM. Its agent would wait for all of `TORCH_ELASTIC_SHUTDOWN_TIMEOUT`, which is meant for
    a checkpoint, and meanwhile the other agents would give up their rendezvous.
    """
    done = threading.Event()

    def beat() -> None:
        with watchdog.step():
            while not done.wait(_BEAT_S):
                watchdog.allow(limit_s() + _TO_BE_NAMED_S)

    limits = watchdog.Limits(limit_s() + _TO_BE_NAMED_S, memory_bytes=sys.maxsize)
    watchdog.start(limits, f"rank-{secrets.token_hex(8)}")
    threading.Thread(target=beat, daemon=True).start()
    try:
        yield
    finally:
        done.set()


def fresh_prefix(store: dist.Store, rank: int, world: int) -> str:
    """Return a name that all ranks of this attempt share, and that no earlier attempt has used in the store.

    Without it, ranks would connect to the addresses of their dead predecessors. The agents' counts of restarts do not
    serve, as they differ. So each rank leaves a random greeting, and the first rank answers until the answer is taken.

    Raises:
        dist.DistStoreError: a rank did not come within the store's time limit.
    """
    if rank:
        greeting = secrets.token_hex(8)
        store.set(f"greeting/{rank}", greeting)
        prefix = store.get(f"answer/{greeting}").decode()
        store.set(f"{prefix}/taken/{rank}", "")
        return str(prefix)
    prefix, waiting = secrets.token_hex(8), set(range(1, world))
    deadline = time.monotonic() + store.timeout.total_seconds()
    while waiting := {other for other in waiting if not store.check([f"{prefix}/taken/{other}"])}:
        if time.monotonic() > deadline:
            raise dist.DistStoreError(f"rank {min(waiting)} did not start")
        for other in waiting:
            store.set(f"answer/{store.get(f'greeting/{other}').decode()}", prefix)
        time.sleep(_POLL_S)
    return prefix


def launch_id(control: dist.ProcessGroup) -> str:
    """Return a name that lasts as long as any agent of this launch does. All ranks call this together.

    torchrun's own id does not tell launches apart: it is `none` unless a user chose one. So each agent's folder of logs
    keeps ours, and a new agent learns it from the others.
    """
    note = _agent_folder() / f"clipmill-launch-{os.environ.get('LOCAL_RANK', '0')}"
    remembered = ""
    with suppress(OSError):
        remembered = note.read_text()
    offers: list[tuple[bool, str]] = [(False, "")] * control.size()
    dist.all_gather_object(offers, (bool(remembered), remembered or secrets.token_hex(8)), group=control)
    _, chosen = max(offers)
    with suppress(OSError):
        note.write_text(chosen)
    return chosen


def _agent_folder() -> Path:
    """The agent's own, which holds `attempt_N/LOCAL_RANK/error.json`."""
    folders = Path(os.environ.get("TORCHELASTIC_ERROR_FILE", "")).parents
    return folders[2] if len(folders) > 2 else Path(os.devnull)  # nothing can be written below that


def prevent_restart() -> None:
    """End this rank's agent if it would start the rank again. No exit code tells it that this would be in vain."""
    restarts = int(os.environ.get("TORCHELASTIC_RESTART_COUNT", "0"))
    if restarts >= int(os.environ.get("TORCHELASTIC_MAX_RESTARTS", "0")):
        return
    with suppress(psutil.Error):
        parent = psutil.Process().parent()
        if parent and any(Path(word).name in _AGENT_NAMES for word in parent.cmdline()):
            parent.send_signal(signal.SIGTERM)
