"""Questions to the trainer, which answers in a process of its own.

Loading PyTorch takes far longer than an answer, so the process stays for the next question, until it has been idle.
"""

import json
import logging
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from pipelines.service._store import JobError

_PROGRAM = "model.commands.for_service"
_PATIENCE_S = 240.0
_IDLE_S = 900.0
_AT_ONCE = threading.Semaphore(2)  # each loads PyTorch

log = logging.getLogger("clipmill.service")


def ask_trainer(action: str, **arguments: Any) -> dict[str, Any]:
    """Return its answer. Raises JobError: 403 what may not be read, 422 any other refusal."""
    answer = _run_program({"action": action, **arguments})
    if "error" in answer:
        raise JobError(403 if answer["is_forbidden"] else 422, " ".join(answer["error"].split()))
    return answer


class _Program:
    """One process, which answers a line with a line. It ends with its input, and so with a service that is killed."""

    def __init__(self) -> None:
        self._errors = tempfile.TemporaryFile("w+", errors="replace")  # noqa: SIM115
        command, pipe = [sys.executable, "-P", "-m", _PROGRAM], subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=self._errors, text=True)
        self._retiring: threading.Timer | None = None

    @property
    def is_alive(self) -> bool:
        return self._process.poll() is None

    def ask(self, request: dict[str, Any]) -> dict[str, Any]:
        """Return the answer. Raises JobError, and has then ended the process."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        if self._retiring is not None:
            self._retiring.cancel()
        self._errors.seek(0)
        self._errors.truncate()
        began, deadline = time.monotonic(), _later(_PATIENCE_S, self._process.kill)
        with suppress(BrokenPipeError):
            print(json.dumps(request), file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        deadline.cancel()
        if line.endswith("\n"):
            return dict(json.loads(line))
        self._errors.seek(0)
        errors = self._errors.read()
        self.end()
        if time.monotonic() - began >= _PATIENCE_S:
            slow = "if its shards are many, `clipmill train index --summary` makes them open faster"
            raise JobError(422, f"the run file was not checked within {_PATIENCE_S:g} s; {slow}")
        log.error("%s ended during the action %s: %s", _PROGRAM, request["action"], errors)
        doing = "check the run" if request["action"] == "check" else "fit the run to the clips"
        raise JobError(500, f"the trainer could not {doing}; the service's log says what happened")

    def rest(self) -> None:
        """Wait for the next question, but not for ever: the process holds most of a gigabyte."""
        with _lock:
            self._retiring = _later(_IDLE_S, self._retire)
            _idle.append(self)

    def _retire(self) -> None:
        with _lock:
            if self not in _idle:
                return
            _idle.remove(self)
        self.end()

    def end(self) -> None:
        self._process.kill()
        with suppress(BrokenPipeError), self._process:  # which closes the pipes, and waits
            self._errors.close()


_idle: list[_Program] = []
_lock = threading.Lock()


def _run_program(request: dict[str, Any]) -> dict[str, Any]:
    with _AT_ONCE:
        program = _idle_program() or _Program()
        answer = program.ask(request)
        program.rest()
    return answer


def _idle_program() -> _Program | None:
    """Take the one that has answered last, as it knows that model."""
    with _lock:
        while _idle:
            program = _idle.pop()
            if program.is_alive:
                return program
            program.end()
    return None


def _later(seconds: float, action: Callable[[], None]) -> threading.Timer:
    timer = threading.Timer(seconds, action)
    timer.daemon = True
    timer.start()
    return timer
