"""How Ray's driver and its ranks talk: log lines one way, and the request to stop the other.

Ray's own forwarding would mix our lines with its tracebacks, and has no way to ask a rank anything.
"""

import logging
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

import ray

from model.training.launch.history import Position
from model.training.launch.signals import StopRequest

_POLL_S = 0.5
_LAST_LINES_S = 5.0
_END = "end\n"


class Line(NamedTuple):
    level: int
    text: str


class Arrival(NamedTuple):
    """A rank has started."""

    rank: int
    node: str
    host: str
    pid: int


class Stopped(NamedTuple):
    """A rank has saved and ended, as it was asked. If its process `has_exited`, Ray Train reports that as an error."""

    message: str
    has_exited: bool = False


Letter = Line | Arrival | Position | Stopped


class Mailbox:
    """An actor beside the driver. It ignores all attempts but the newest, so a rank that wakes late is not heard."""

    def __init__(self) -> None:
        self._attempt, self._stop_reason = 0, ""
        self._letters: list[Letter] = []

    def post(self, attempt: int, letter: Letter) -> None:
        if attempt == self._attempt:
            self._letters.append(letter)

    def stop_reason(self) -> str:
        return self._stop_reason

    def exchange(self, attempt: int, stop_reason: str) -> list[Letter]:
        """Take the driver's word, and hand it the ranks' letters."""
        self._attempt, self._stop_reason = attempt, stop_reason
        letters, self._letters = self._letters, []
        return letters


class Link(NamedTuple):
    """A rank's end of the mailbox. `level` is that of the driver's log."""

    mailbox: Any
    attempt: int
    level: int

    def post(self, letter: Letter) -> None:
        ray.get(self.mailbox.post.remote(self.attempt, letter))

    def post_progress(self, reached: Position) -> None:
        """Tell the driver without waiting. After one rank's death, Ray kills the others before they can record it."""
        self.mailbox.post.remote(self.attempt, reached)

    @contextmanager
    def opened(self, stop: StopRequest) -> Iterator[None]:
        """Send this process's log to the driver, and pass on its request to stop, while the block runs."""
        node = ray.get_runtime_context().get_node_id()
        self.post(Arrival(int(os.environ["RANK"]), node, socket.gethostname(), os.getpid()))
        done = threading.Event()
        threading.Thread(target=self._listen, args=(stop, done), daemon=True).start()
        # Through a pipe, because the decoding processes log too, and a forked process must not call Ray.
        readable, writable = os.pipe()
        forwarder = threading.Thread(target=self._forward, args=(readable,), daemon=True)
        forwarder.start()
        logger, handler = logging.getLogger("clipmill"), _PipeHandler(writable)
        logger.setLevel(self.level)
        logger.addHandler(handler)
        try:
            yield
        finally:
            done.set()
            logger.removeHandler(handler)
            os.write(writable, _END.encode())
            forwarder.join(_LAST_LINES_S)

    def _listen(self, stop: StopRequest, done: threading.Event) -> None:
        with suppress(ray.exceptions.RayError):  # the driver is gone, and Ray ends this process
            while not done.wait(_POLL_S):
                if reason := ray.get(self.mailbox.stop_reason.remote()):
                    stop.ask(reason)

    def _forward(self, readable: int) -> None:
        with open(readable, encoding="utf-8", errors="replace", closefd=False) as lines:
            for line in iter(lines.readline, _END):
                level, _, text = line.rstrip("\n").partition(" ")
                self.mailbox.post.remote(self.attempt, Line(int(level) if level.isdecimal() else logging.ERROR, text))
        with suppress(ray.exceptions.RayError):
            ray.get(self.mailbox.stop_reason.remote())  # an actor takes a caller's calls in order


class _PipeHandler(logging.Handler):
    def __init__(self, writable: int) -> None:
        super().__init__()
        self._writable = writable

    def emit(self, record: logging.LogRecord) -> None:
        for line in record.getMessage().splitlines():
            os.write(self._writable, f"{record.levelno} {line}\n".encode(errors="replace"))
