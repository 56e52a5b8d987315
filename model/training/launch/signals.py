"""Requests to save and stop: signals, and on Ray the driver's word.

After a request during step 41, the run finishes that step and saves it. If the rest of the step would take over 5 s, it
saves step 40 instead. Before a stage's first step, the run ends within seconds.
"""

import logging
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

log = logging.getLogger("clipmill.train")
STOP_SIGNALS = (signal.SIGTERM, signal.SIGUSR1, signal.SIGINT, signal.SIGHUP)
"""Schedulers send the first two, Ctrl-C the third, and a terminal that closes the last."""
_POLL_S = 0.1


class StopRequest:
    """Whether this process was asked to stop, and why. Any thread may ask.

    Attributes:
        before_exit: set it if the process only trains. While there is nothing to save, a request then ends the
            process, after calling this with the last words. Nothing else can interrupt loading or compiling.
    """

    def __init__(self, before_exit: Callable[[str], None] | None = None) -> None:
        self.reason = ""
        self.before_exit = before_exit

    def ask(self, reason: str) -> None:
        """Ask to stop. The first reason is the one that is recorded."""
        self.reason = self.reason or reason

    def is_asked(self) -> bool:
        return bool(self.reason)

    def wait(self, seconds: float) -> None:
        """Pause, unless a stop is asked for. An Event would take a lock, which a signal handler must not."""
        end = time.monotonic() + seconds
        while time.monotonic() < end and not self.is_asked():
            time.sleep(_POLL_S)


@contextmanager
def stop_on_signal(request: StopRequest) -> Iterator[None]:
    """Turn signals into the request while the block runs. A second Ctrl-C does not wait for the checkpoint.

    Only the main thread can handle signals; in another one this does nothing.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def ask(which: int, _: object) -> None:
        request.ask(signal.Signals(which).name)
        if which == signal.SIGINT:
            signal.signal(which, before[signal.SIGINT])
            log.warning("saving a checkpoint and stopping; press Ctrl-C again to stop without saving")

    before = {}
    for which in STOP_SIGNALS:
        is_under_nohup = which == signal.SIGHUP and signal.getsignal(which) == signal.SIG_IGN
        if not is_under_nohup:
            before[which] = signal.signal(which, ask)
    try:
        yield
    finally:
        for which, handler in before.items():
            signal.signal(which, signal.SIG_DFL if handler is None else handler)  # None: one that C code installed
