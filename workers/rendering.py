"""Renders the clips of an export in child processes with a watchdog: a clip that hangs or crashes fails alone."""

import atexit
import threading
import time
from collections.abc import Iterator, Sequence
from typing import NamedTuple
from uuid import uuid4

from curation import watchdog
from curation.clips.delivery import Delivery
from curation.clips.mp4 import plain_copy
from curation.errors import CannotDecode
from curation.lists.numbers import write_bytes
from curation.machine import workers_in_memory
from workers.child import Child
from workers.cpu_clock import count_elsewhere
from workers.tasks import stop_if_abandoned

_ATTEMPTS = 2  # an earlier clip may be to blame for a crash, or for the memory
_POLL_S = 0.2
_IDLE_S = 5.0  # a process waits so long for another clip: starting one costs more than rendering a small clip
_places = threading.Semaphore(workers_in_memory())


def rendered(stored: Sequence[bytes], delivery: Delivery, limits: watchdog.Limits) -> list[bytes]:
    """An MP4 for each piece of the delivery, from the MP4s of its stored clips. Threads may call this at once.

    Raises:
        CannotDecode: also with the reason `timeout`, `out_of_memory` or `crashed`.
        OSError: a process cannot be started, or cannot write its temporary files.
    """
    if delivery.is_stored and len(stored) == 1 and (copy := plain_copy(stored[0])):
        return [copy]
    with _places:
        stop_if_abandoned()
        return _rendered_in_child(stored, delivery, limits)


def _rendered_in_child(stored: Sequence[bytes], delivery: Delivery, limits: watchdog.Limits) -> list[bytes]:
    for attempt in range(_ATTEMPTS):
        process = (_take_idle(limits) if attempt == 0 else None) or _Process(limits)
        try:
            answer = process.render(stored, delivery)
        except EOFError, OSError:
            failure = process.why_ended()
            if failure.reason == "timeout":
                break
            continue
        except BaseException:  # Ctrl-C
            process.end()
            raise
        _keep_idle(process)
        if isinstance(answer, _Failure):
            raise CannotDecode(*answer)
        if isinstance(answer, OSError):
            raise answer
        return answer
    raise CannotDecode(*failure)


class _Failure(NamedTuple):
    reason: str
    message: str


_Answer = list[bytes] | _Failure | OSError


class _Process:
    """The parent's end of a `_Renderer`."""

    def __init__(self, limits: watchdog.Limits) -> None:
        self.limits, self._name = limits, uuid4().hex
        self._counted_s = 0.0
        self._child = Child(_Renderer, (limits, self._name))
        try:
            problem = self._child.connection.recv()
        except EOFError, OSError:
            problem = f"exit code {self._child.end()} {self._child.last_words}"
        if problem:
            self.end()
            raise OSError(f"the process that renders clips cannot be started: {problem}")

    def render(self, stored: Sequence[bytes], delivery: Delivery) -> _Answer:
        """Raises EOFError or OSError if the process has died."""
        self._child.send((stored, delivery))
        while not self._child.connection.poll(_POLL_S):
            stop_if_abandoned()
        answer: _Answer = self._child.connection.recv()
        self._count(self._child.connection.recv())
        self._child.connection.recv()  # the end of its answers
        return answer

    def end(self) -> int:
        code = self._child.end()
        self._count(0.0)  # from now on, the system counts it
        return code

    def _count(self, cpu_s: float) -> None:
        count_elsewhere(cpu_s - self._counted_s)
        self._counted_s = cpu_s

    def why_ended(self) -> _Failure:
        code = self.end()
        verdict = watchdog.verdict(self._name)
        if verdict == "timeout":
            return _Failure(verdict, f"not rendered after {self.limits.step_s:g} s (resources.timeout in job.yaml)")
        if verdict == "out_of_memory":
            most = write_bytes(self.limits.memory_bytes) if self.limits.memory_bytes else "half of the machine's memory"
            return _Failure(verdict, f"rendering took more than {most} (resources.memory in job.yaml)")
        return _Failure("crashed", f"the process that rendered it died {_ATTEMPTS} times (exit code {code})")


_idle: dict[_Process, threading.Timer] = {}
_idle_lock = threading.Lock()


def _take_idle(limits: watchdog.Limits) -> _Process | None:
    with _idle_lock:
        process = next((each for each in _idle if each.limits == limits), None)
        if process is not None:
            _idle.pop(process).cancel()
    return process


def _keep_idle(process: _Process) -> None:
    timer = threading.Timer(_IDLE_S, _end_if_idle, [process])
    timer.daemon = True
    with _idle_lock:
        _idle[process] = timer
        timer.start()


def _end_if_idle(process: _Process) -> None:
    with _idle_lock:
        if _idle.pop(process, None) is not None:
            process.end()


@atexit.register
def _end_all_idle() -> None:
    for process in list(_idle):
        _end_if_idle(process)


class _Renderer:
    """The child's end. Joining, and each piece, get the whole time limit."""

    def __init__(self, limits: watchdog.Limits, name: str) -> None:
        from curation.clips.join import joined  # the codecs, which the parent does not need
        from curation.clips.render import render_pieces

        self._joined, self._render_pieces = joined, render_pieces
        watchdog.start(limits, name)

    def __call__(self, task: tuple[Sequence[bytes], Delivery]) -> Iterator[_Answer | float]:
        """Yield the answer, and then the CPU time of this process so far."""
        stored, delivery = task
        try:
            with watchdog.step():
                data = self._joined(stored)
            yield list(watchdog.steps(self._render_pieces(data, delivery)))
        except CannotDecode as error:
            yield _Failure(error.reason, str(error))
        except OSError as error:  # a full disk is not the clip's fault
            yield error
        except Exception as error:  # the boundary of one clip, whatever it does to a library
            yield _Failure("internal_error", f"{type(error).__name__}: {error}")
        yield time.process_time()
