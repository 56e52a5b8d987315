"""An object in a child process, which can crash or be killed without its parent.

The parent sends a class with its arguments, then one input after another. The child answers the class with None, or
with why it cannot be created; and each input with what the object yields for it, followed by None.
"""

import gc
import importlib
import os
import queue
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from typing import Any

from curation import scratch
from curation.dataset.telemetry import VARIABLE as LOG
from curation.environment import SEGMENT_COPIES
from curation.fetch.outages import work_for_a_job

_LAST_LINES, _LAST_BYTES = 5, 1000
_ENVIRONMENT = {
    # OpenMP's threads otherwise spin while they wait, which on a busy machine costs more than their work.
    "OMP_WAIT_POLICY": "PASSIVE",
    # glibc otherwise returns the memory of each frame to the system, and faults it in again for the next one.
    "MALLOC_MMAP_THRESHOLD_": str(32 << 20),
    "MALLOC_TRIM_THRESHOLD_": str(64 << 20),
}


class CannotStart(Exception):
    """A worker cannot load its models. One line for a person."""


def why_not_started(error: Exception) -> str:
    """What a constructor raised, in one line."""
    return str(error) if isinstance(error, CannotStart) else " ".join(f"{type(error).__name__}: {error}".split())


class _Process:
    """A Python process that imports these modules, and then waits for its class."""

    def __init__(self, threads: int | None = None, modules: Sequence[str] = ()) -> None:
        self.connection, theirs = Pipe()
        # With our search path: nothing else than what this process has imported may be found under the same names.
        self.search_path = list(map(str, sys.path))
        start = f"import sys; sys.path[:] = {self.search_path!r}; from workers.child import main; main()"
        self.stderr = tempfile.TemporaryFile()  # noqa: SIM115  # `Child.end` closes it
        environment = _ENVIRONMENT | dict(os.environ)
        scratch.clear_abandoned()
        with theirs:
            self.popen = subprocess.Popen(
                [sys.executable, "-c", start, str(theirs.fileno()), *modules],
                pass_fds=[theirs.fileno()],
                env=environment | {"OMP_NUM_THREADS": str(threads or os.environ.get("OMP_NUM_THREADS", 1))},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=None if LOG in os.environ else self.stderr,
            )

    def kill(self) -> int:
        """Return its exit code."""
        self.popen.kill()
        self.connection.close()
        code = self.popen.wait()
        scratch.clear_abandoned()
        return code


_started_ahead: list[_Process] = []


@contextmanager
def started_ahead(modules: Sequence[str]) -> Iterator[None]:
    """Start the process of the next `Child` now, so that it imports these modules while this one imports its own.

    It gets the environment variables as they are now. If no `Child` has taken it, it ends with the block.
    """
    _started_ahead.append(_Process(modules=modules))
    try:
        yield
    finally:
        if unused := _take_started():
            unused.kill()
            unused.stderr.close()


def _take_started() -> _Process | None:
    try:
        return _started_ahead.pop()
    except IndexError:  # threads of an export may ask at once
        return None


def _process_with(threads: int | None) -> _Process:
    """Return the process that was started ahead if it fits, or a new one."""
    started = _take_started()
    if started is None:
        return _Process(threads)
    if threads is None and started.search_path == list(map(str, sys.path)):
        return started
    _started_ahead.append(started)
    return _Process(threads)


class Child:
    """The parent's end. Answers are read from `connection`, which ends when the child does."""

    def __init__(self, kind: type, arguments: tuple[Any, ...], threads: int | None = None) -> None:
        self._process = _process_with(threads)
        self.connection, self.pid = self._process.connection, self._process.popen.pid
        self.last_words = ""
        """After `end`: the last lines that it wrote to standard error while its object was created."""
        self.send((kind, arguments))

    def send(self, what: Any) -> None:
        with suppress(OSError):  # it has died, which reading its answer will show
            self.connection.send(what)

    def end(self) -> int:
        """End it, if it has not ended by itself. Returns its exit code."""
        code = self._process.kill()
        if not self._process.stderr.closed:
            with self._process.stderr as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - _LAST_BYTES))
                lines = [line.strip() for line in file.read().decode(errors="replace").splitlines() if line.strip()]
            self.last_words = " / ".join(lines[-_LAST_LINES:])
        return code


_parent: Connection[Any, Any] | None = None


def answer_early(answer: Any) -> None:
    """Send an answer from where the object cannot yield it, on its own thread. Outside a child, nothing happens."""
    if _parent is not None:
        _parent.send(answer)


def main() -> None:
    """The child's end: work as long as the parent lives."""
    global _parent
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is the driver's to answer
    collect_rarely()
    work_for_a_job()
    from curation.dataset.arrow_alone import leave_pandas_out  # the parent does not wait for Arrow to start a child

    leave_pandas_out()
    parent: Connection[Any, Any] = Connection(int(sys.argv[1]))
    _parent = parent
    told: queue.SimpleQueue[Any] = queue.SimpleQueue()
    try:
        for module in sys.argv[2:]:
            importlib.import_module(module)
        kind, arguments = parent.recv()
        threading.Thread(target=_listen, args=(parent, told), daemon=True).start()
        work = kind(*arguments)
    except Exception as error:  # a model that cannot be loaded
        parent.send(why_not_started(error))
        return
    if LOG not in os.environ:  # what decoders print during a long job would fill the disk
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())
    while True:
        parent.send(None)
        for answer in work(told.get()):
            parent.send(answer)


def _listen(parent: Connection[Any, Any], told: queue.SimpleQueue[Any]) -> None:
    """End this process with its parent, whatever it is doing: a run that follows must find nobody at work."""
    try:
        while True:
            told.put(parent.recv())
    finally:
        scratch.clear_own()
        if copies := os.environ.get(SEGMENT_COPIES):  # a killed parent cannot delete them
            shutil.rmtree(copies, ignore_errors=True)
        os._exit(0)


# ----------------------------------------------------------------------------------------------------------------------
# Python's garbage collector in a process that belongs to a job.

_NEW_OBJECTS = 50_000  # between collections; at Python's 700, it goes through the imported modules again and again


def collect_rarely() -> None:
    """Collect less often."""
    gc.set_threshold(_NEW_OBJECTS)
