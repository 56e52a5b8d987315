"""Kills a worker that hangs or takes the machine's memory, and leaves word why.

Native code cannot be interrupted, and may hold the interpreter lock, so the watchdog is a process of its own: this
file, run as a script. The worker tells it through a pipe how long the current step may take. A worker has at most one
watchdog; without one, the functions here do nothing.
"""

import faulthandler
import glob
import os
import select
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Literal, NamedTuple, get_args

import psutil

Verdict = Literal["timeout", "out_of_memory"]

_TICK_S = 0.1
_LONGEST_TICK_S = 2.0  # after a longer one the whole job was suspended, which is not the worker's time
_DUMP_S = 0.5  # that a worker has to write its stacks
_IDLE = "idle"
_MEMORY = "/dev/shm"


class Limits(NamedTuple):
    """The time of one step, and the memory that a worker may take beyond what it had with its models loaded.

    Without `memory_bytes`, that is half of the memory of the worker's machine or container.
    """

    step_s: float
    memory_bytes: int | None = None


_pipe: int | None = None
_step_s = 0.0


def start(limits: Limits, name: str) -> None:
    """Have this process watched from now on. `name` is unique, and what `verdict` is asked for."""
    from curation.machine import total_memory  # the watchdog's own process may not find our packages

    global _pipe, _step_s
    memory_bytes = limits.memory_bytes or total_memory() // 2
    theirs, _pipe = os.pipe()
    _step_s = limits.step_s
    most_bytes = _bytes_of(psutil.Process()) + memory_bytes
    command = [sys.executable, "-P", __file__, name, *map(str, (os.getpid(), os.getppid(), most_bytes))]
    # It gets our search path, because Ray adds its own psutil to that.
    environment = os.environ | {"PYTHONPATH": str(Path(psutil.__file__).parents[1])}
    subprocess.Popen(command, stdin=theirs, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=environment)
    os.close(theirs)
    # A file in memory needs no disk, and ends with the process. Not every Python for Linux has `os.memfd_create`.
    with suppress(OSError):
        stacks, path = tempfile.mkstemp(prefix=f"clipmill-{name}", dir=_MEMORY)
        os.unlink(path)
        faulthandler.register(signal.SIGUSR2, stacks, all_threads=True)


def stack(name: str) -> str:
    """Return the Python stacks of the worker with this name, even if it hangs in native code. Ask on its machine."""
    for link in glob.iglob("/proc/[0-9]*/fd/*"):
        with suppress(OSError):
            if os.readlink(link).startswith(f"{_MEMORY}/clipmill-{name}"):
                with open(link, errors="replace") as file:
                    file.seek(0, os.SEEK_END)
                    os.kill(int(link.split("/")[2]), signal.SIGUSR2)
                    time.sleep(_DUMP_S)
                    return file.read()
    return ""


def allow(seconds: float | None = None) -> None:
    """The current step may take so long from now on; by default, the whole limit."""
    _say(f"time {_step_s if seconds is None else seconds}")


def include(pid: int) -> None:
    """What this child process takes from now on counts as the worker's memory."""
    with suppress(psutil.Error):
        _say(f"child {pid} {_bytes_of(psutil.Process(pid))}")


@contextmanager
def step() -> Iterator[None]:
    """The limits hold in this block. Outside, the worker waits for others."""
    allow()
    try:
        yield
    finally:
        _say(_IDLE)


def steps[T](parts: Iterable[T]) -> Iterator[T]:
    """The parts, each made in a `step`."""
    remaining = iter(parts)
    while True:
        with step():
            part = next(remaining, None)
        if part is None:
            return
        yield part


def verdict(name: str) -> Verdict | None:
    """Why the watchdog of this name has killed its worker, if it has. Ask once, on the worker's machine."""
    for each in get_args(Verdict):
        with suppress(FileNotFoundError):
            _verdict_file(name, each).unlink()
            return each  # type: ignore[no-any-return]
    return None


def _verdict_file(name: str, reason: Verdict) -> Path:
    return Path(tempfile.gettempdir(), f"clipmill-{name}.{reason}")


def _say(line: str) -> None:
    if _pipe is not None:
        with suppress(BrokenPipeError):  # somebody has ended the watchdog, which is no reason to fail a video
            os.write(_pipe, f"{line}\n".encode())


class _Watch:
    """The watchdog's process."""

    def __init__(self, name: str, pid: int, parent_pid: int, most_bytes: int) -> None:
        self._name, self._worker, self._parent_pid, self._most_bytes = name, psutil.Process(pid), parent_pid, most_bytes
        self._children: dict[psutil.Process, int] = {}  # each with the bytes that it had when it was included
        self._left_s: float | None = None  # None between steps
        self._unread = b""

    def run(self) -> None:
        """Returns when the worker has ended, or was killed."""
        while self._wait():
            if self._left_s is None:
                continue
            if self._worker.ppid() != self._parent_pid:  # the job was killed, which a hung worker does not notice
                return self._kill(None)
            if self._left_s < 0:
                return self._kill("timeout")
            if self._held_bytes() > self._most_bytes:
                return self._kill("out_of_memory")
        return None

    def _wait(self) -> bool:
        """For a tick, or for word from the worker. False if it has ended."""
        began = time.monotonic()
        has_word = select.select([sys.stdin], [], [], None if self._left_s is None else _TICK_S)[0]
        if self._left_s is not None:
            self._left_s -= min(_LONGEST_TICK_S, time.monotonic() - began)
        if not has_word:
            return True
        data = os.read(sys.stdin.fileno(), 1 << 16)
        *lines, self._unread = (self._unread + data).split(b"\n")
        for kind, *values in (line.decode().split() for line in lines):
            if kind == "child":
                self._include(*map(int, values))
            else:
                self._left_s = None if kind == _IDLE else float(values[0])
        return bool(data)

    def _include(self, pid: int, held_bytes: int) -> None:
        self._children = {child: before for child, before in self._children.items() if child.is_running()}
        with suppress(psutil.Error):
            self._children.setdefault(psutil.Process(pid), held_bytes)

    def _held_bytes(self) -> int:
        grown = (max(0, _bytes_of(child) - before) for child, before in self._children.items())
        return _bytes_of(self._worker) + sum(grown)

    def _kill(self, reason: Verdict | None) -> None:
        if reason is not None:
            with suppress(OSError):  # without the word, the worker counts as crashed
                _verdict_file(self._name, reason).touch(exist_ok=False)
        for process in (*self._children, self._worker):  # the worker last: Ray may end this process with it
            with suppress(psutil.Error):
                process.kill()


def _bytes_of(process: psutil.Process) -> int:
    """Without mapped files, such as libraries and weights, and without Ray's object store."""
    try:
        held = process.memory_info()
    except psutil.Error:
        return 0
    return int(held.rss - getattr(held, "shared", 0))


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is the driver's to answer
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # a launcher sends it to the whole group, and a hung worker survives
    with suppress(psutil.NoSuchProcess):
        _Watch(sys.argv[1], *map(int, sys.argv[2:])).run()
