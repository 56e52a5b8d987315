"""The Ray that a job or a training run uses: one started for it on this machine, or a cluster that is there already."""

import errno
import logging
import os
import secrets
import signal
import socket
import sys
import tempfile
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from curation.addresses import why_not_head
from curation.environment import in_environment
from curation.machine import cpu_count
from curation.ray_usage import no_usage_requests

KEPT = "what is finished is kept"
"""Said in the last line of a job that ended by itself, and can be carried on."""


class ClusterError(Exception):
    """Ray cannot be started or reached. One line for a person."""


NO_RAY = 69
"""Exit code of a command that has no Ray (any more): EX_UNAVAILABLE."""
START_ATTEMPTS = 3
TIMED_OUT = "timed out during startup"
"""In Ray's error, when one of its own processes was too slow."""
_BUSY = (
    "it timed out, as it does on a busy machine; run the command again when there is less load, or start Ray with "
    "`clipmill cluster` and add `--address auto`"
)
_TEMPORARY_BYTES = 1 << 20  # Ray's logs and sockets take 200 kB of it at once
# A socket's path has at most 107 bytes, and Ray adds ray/session_DATE_TIME_PID/sockets/NAME to its folder.
_LONGEST_FOLDER_BYTES = 35
_LOOPBACK = ("127.0.0.1", "localhost", "[::1]")
_SOCKET_TOO_LONG = "AF_UNIX path length"
BEYOND_LOOPBACK = "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"
"""If it is 0, Ray takes loopback for its node's address, on Linux too, and all of its servers listen only there.

Otherwise Ray replaces a loopback address by the machine's, also in `--node-ip-address` and in a cluster's address.
"""


def is_chosen(address: str | None) -> bool:
    """Whether somebody has chosen a Ray for the job: by address, by RAY_ADDRESS, or by being connected to it."""
    if address or "RAY_ADDRESS" in os.environ:
        return True
    if "ray" not in sys.modules:
        return False
    import ray

    return bool(ray.is_initialized())


@contextmanager
def cluster(address: str | None = None, cpus: int | None = None, attempts: int = START_ATTEMPTS) -> Iterator[float]:
    """Connect to Ray, and give the number of its CPUs.

    Args:
        address: of a running cluster; with "local", or without it and RAY_ADDRESS, Ray is started on this machine, and
            ended with the block. Where Ray is already connected in this process, that connection is used and kept.
        cpus: of the Ray that is started.
        attempts: how often its start may time out.

    Raises:
        ClusterError: see above.
    """
    address = address or os.environ.get("RAY_ADDRESS")
    address = None if address == "local" else address
    if address and address.startswith("ray://"):
        raise ClusterError(
            f"{address}: a job cannot run through Ray Client, because its driver must be on a node; send it with "
            "`clipmill submit`, or run this command on a node with `--address auto`"
        )
    if address and (problem := why_not_head(address)):
        raise ClusterError(problem)
    if "ray" not in sys.modules:  # both are read by Ray when it is imported
        set_authentication(address)
        os.environ.setdefault("RAY_BACKEND_LOG_LEVEL", "fatal")  # its log is in its session folder; ours is short
    import ray

    if ray.is_initialized():
        yield ray.cluster_resources().get("CPU", 0.0)
        return
    os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")
    os.environ.setdefault("RAY_worker_niceness", "0")  # the command's own priority, not Ray's 15: `nice` is the user's
    os.environ.setdefault("RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO", "0")
    # A step has several results. We handle its failure through one, and Ray would print it again for each other one.
    os.environ.setdefault("RAY_IGNORE_UNHANDLED_ERRORS", "1")
    on_sigterm = signal.getsignal(signal.SIGTERM)
    try:
        with _quiet():
            if address:
                knock(resolved(address))
                with reaching(address):
                    ray.init(address, job_config=_job_config(), logging_level=logging.ERROR, log_to_driver=False)
            else:
                # Ray names its default port even without a dashboard, and Ray Train would ask another cluster's there.
                start(cpus or local_cpus(), attempts, include_dashboard=False, dashboard_port=0)
    except Exception as error:  # Ray raises plain Exception, too, where a process of its own did not come up
        where = f"Ray at {address} cannot be reached" if address else "Ray cannot be started"
        why = _BUSY if TIMED_OUT in str(error) and not address else explained(str(error).partition("\n")[0])
        raise ClusterError(f"{where}: {why}") from error
    if callable(on_sigterm) and threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGTERM, on_sigterm)  # Ray has its own by now, which prints a stack
    try:
        with nullcontext() if address else _watched():
            yield ray.cluster_resources().get("CPU", 0.0)
    finally:
        end()


@contextmanager
def reaching(address: str) -> Iterator[None]:
    """Let Ray's clients in the block find the head at HOST:PORT or `auto`, also if it listens only on loopback."""
    on_loopback = _on_loopback() if is_on_loopback(address) else nullcontext()
    with on_loopback, in_environment("RAY_TMPDIR", temporary_folder()):
        yield


@contextmanager
def _on_loopback() -> Iterator[None]:
    """A Ray that is started or joined in the block listens only on loopback."""
    from ray._private import ray_constants

    before, ray_constants.ENABLE_RAY_CLUSTER = ray_constants.ENABLE_RAY_CLUSTER, False  # Ray has read the variable
    try:
        with in_environment(BEYOND_LOOPBACK, "0"):
            yield
    finally:
        ray_constants.ENABLE_RAY_CLUSTER = before


def is_on_loopback(address: str) -> bool:
    """Return whether the head at HOST:PORT or `auto` is on this machine, and lets no other one join."""
    host, _, port = resolved(address).rpartition(":")
    if host not in _LOOPBACK:
        return False
    try:  # a head that listens on all interfaces has taken its port on this other address of loopback too
        socket.create_server(("127.0.0.2", int(port))).close()
    except OSError as error:
        return error.errno != errno.EADDRINUSE
    return True


def explained(error: str) -> str:
    """Return an error of Ray's start, in other words where its own name no way out."""
    if _SOCKET_TOO_LONG not in error:
        return error
    return f"{temporary_folder()} is too long for the paths of Ray's sockets; name a shorter folder in RAY_TMPDIR"


def _job_config() -> Any:
    from ray.job_config import JobConfig

    return JobConfig(_py_driver_sys_path=OwnPackagesLast())


def knock(address: str) -> None:
    """Raises OSError when nobody listens at HOST:PORT, for which Ray itself waits for minutes."""
    host, _, port = address.rpartition("://")[2].rpartition(":")
    if host and port.isdecimal():
        socket.create_connection((host.strip("[]"), int(port)), timeout=10.0).close()


def resolved(address: str) -> str:
    """Return where Ray would connect. For `auto`, that may be a cluster that it remembers and that has ended."""
    if address != "auto":
        return address
    from ray._private.services import get_ray_address_from_environment

    return str(get_ray_address_from_environment(address, os.path.join(temporary_folder(), "ray")))


def is_running_here() -> bool:
    """Return whether this machine is a node of a cluster that still runs.

    Ray's own function for this would import Ray, which must first be told how to authenticate.
    """
    try:
        knock(Path(temporary_folder(), "ray", "ray_current_cluster").read_text().strip())
    except OSError:
        return False
    return True


def temporary_folder() -> str:
    """Return the folder for Ray's logs and sockets. A scheduler's TMPDIR is often too long for these."""
    usual = os.environ.get("TMPDIR") or "/tmp"
    return os.environ.get("RAY_TMPDIR") or (usual if len(os.fsencode(usual)) <= _LONGEST_FOLDER_BYTES else "/tmp")


@contextmanager
def _watched() -> Iterator[None]:
    """End this process with `NO_RAY`, and say so, when one of the processes that Ray cannot be without has died.

    Ray itself would end it, after up to a minute and often without a word. No call to Ray returns any more, so there is
    no unwinding: it is as if this process had been killed too.
    """
    from ray._private import worker

    node, over = worker._global_node, threading.Event()
    vital = [info.process for name in ("raylet", "gcs_server") for info in node.all_processes[name]]

    def watch() -> None:
        while not over.wait(0.5):
            if any(process.poll() is not None for process in vital):
                say = f"clipmill: Ray has died (it was killed, or memory ran out); {KEPT}: the same command resumes"
                print(f"\n{say}", file=sys.stderr, flush=True)
                node.kill_all_processes(check_alive=False)
                os._exit(NO_RAY)

    threading.Thread(target=watch, daemon=True).start()
    try:
        yield
    finally:
        over.set()


def end(patience_s: float = 20.0) -> None:
    """End the Ray that this process started, or its connection.

    Ray says goodbye to its server by a call without a deadline, and once, on a busy machine, waited for ever for an
    answer that did not come. So after `patience_s` the processes that were started here are killed: the call fails
    then, and Ray goes on ending. Ctrl-C, which has led here perhaps, is not listened to meanwhile: it would leave this
    half done, for Python's end to do again.
    """
    import ray
    from ray._private import worker

    if worker._global_node is None:
        return
    guard = threading.Timer(patience_s, worker._global_node.kill_all_processes, kwargs={"check_alive": False})
    guard.daemon = True
    guard.start()
    with _uninterrupted():
        try:
            ray.shutdown()
        finally:
            guard.cancel()


@contextmanager
def _uninterrupted() -> Iterator[None]:
    """Ignore Ctrl-C while the block runs (in the main thread, the only one that it interrupts)."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


def start(cpus: int, attempts: int = START_ATTEMPTS, **options: Any) -> None:
    """Start Ray on loopback. It gives its own processes 30 s, which a busy machine can exceed: so it is tried again.

    Raises OSError when Ray's folder for temporary files takes nothing, for which Ray itself has no word but a timeout.
    """
    import ray

    _check_temporary()
    strict = os.environ.pop("PYTHONWARNINGS", None)  # `error` would end Ray's own processes at their first warning
    try:
        for attempt in range(1, attempts + 1):
            try:
                settings = {"logging_level": logging.ERROR, "job_config": _job_config()} | options
                with no_usage_requests(), _on_loopback(), in_environment("RAY_TMPDIR", temporary_folder()):
                    ray.init(address="local", num_cpus=cpus, log_to_driver=False, **settings)
                return
            except Exception as error:
                ray.shutdown()
                if attempt == attempts or TIMED_OUT not in str(error):
                    raise
    finally:
        if strict is not None:
            os.environ["PYTHONWARNINGS"] = strict


def _check_temporary() -> None:
    """Raises OSError when Ray's folder for temporary files, which needs little room, has none."""
    folder = temporary_folder()
    try:
        os.makedirs(folder, exist_ok=True)
        with tempfile.TemporaryFile(dir=folder) as file:
            file.write(bytes(_TEMPORARY_BYTES))
    except OSError as error:
        why = f"{folder}: {error.strerror}; free space there, or name another folder in RAY_TMPDIR"
        raise OSError(why) from error


@contextmanager
def _quiet() -> Iterator[None]:
    """Keep what Ray's C++ code prints while it starts off the terminal; errors come as exceptions."""
    kept = os.dup(2)
    nowhere = os.open(os.devnull, os.O_WRONLY)
    try:
        os.dup2(nowhere, 2)
        yield
    finally:
        os.dup2(kept, 2)
        os.close(kept)
        os.close(nowhere)


def local_cpus() -> int:
    """CPUs of this machine that this process may use."""
    return cpu_count()


def set_authentication(address: str | None) -> None:
    """Say how Ray authenticates, unless the environment does (RAY_AUTH_MODE), because Ray's clients and servers guess
    differently.

    Other users reach loopback too, so a Ray of our own gets a token that lives as long as it does. A cluster is met
    with the token of this user, if there is one (RAY_AUTH_TOKEN, RAY_AUTH_TOKEN_PATH or ~/.ray/auth_token).
    """
    if "RAY_AUTH_MODE" in os.environ:
        return
    if address is None:
        os.environ["RAY_AUTH_TOKEN"] = secrets.token_hex(32)
    variables = {"RAY_AUTH_TOKEN", "RAY_AUTH_TOKEN_PATH"} & os.environ.keys()
    has_token = bool(variables) or (Path.home() / ".ray" / "auth_token").exists()
    os.environ["RAY_AUTH_MODE"] = "token" if has_token else "disabled"


def token_path() -> Path:
    """The file in which Ray looks for this user's token."""
    return Path(os.environ.get("RAY_AUTH_TOKEN_PATH") or Path.home() / ".ray" / "auth_token")


def make_token() -> Path:
    """The file of this user's Ray token, made if there is none, and readable by nobody else."""
    path = token_path()
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="ascii") as file:
            file.write(secrets.token_hex(32))
    except FileExistsError:
        path.chmod(0o600)
    return path


# ----------------------------------------------------------------------------------------------------------------------
# The search path of processes that Ray starts for this project: its own packages come first.
#
# Ray puts the folder in which a program runs, and that of its script, in front of its workers' path. A `workers/`, a
# `model.py` or a `pipelines.py` of the user's own would be imported there instead of ours.

_PACKAGES = ("curation", "workers", "pipelines", "model", "clipmill")


class OwnPackagesLast(list[str]):
    """Folders for `ray.job_config.JobConfig(_py_driver_sys_path=...)`, which Ray extends when it connects.

    Workers insert them one by one in front of their path: what is last here is looked at first.
    """

    def __init__(self) -> None:
        super().__init__(_folders())

    def extend(self, others: Iterable[str]) -> None:
        """Take more folders in, and keep ours behind them."""
        self[:0] = [folder for folder in others if folder not in self]


def _folders() -> list[str]:
    """Where the packages are: one folder, unless Ray has unpacked each to a place of its own."""
    found = [spec.submodule_search_locations for name in _PACKAGES if (spec := find_spec(name))]
    return list(dict.fromkeys(str(Path(places[0]).parent) for places in found if places))
