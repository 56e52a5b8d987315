"""Runs a program so that nothing of it outlives the caller, however that ends.

A Ray that is told to end while it starts can hang, or leave its agents behind. A caller that was killed cannot see to
that, so this file runs as a process between the two.
"""

import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

_PR_SET_PDEATHSIG = 1


def supervised(
    command: Sequence[str], environment: Mapping[str, str], patience_s: float, **streams: Any
) -> subprocess.Popen[bytes]:
    """A process that ends as the command does. `terminate()` gives the command `patience_s` before it is killed.

    `streams` are `stdout` and `stderr` of `subprocess.Popen`; by default the first is discarded.
    """
    streams = {"stdout": subprocess.DEVNULL} | streams
    return _start([sys.executable, "-P", __file__, str(patience_s), *command], environment, **streams)


def _start(command: Sequence[str], environment: Mapping[str, str], **streams: Any) -> subprocess.Popen[bytes]:
    return subprocess.Popen(command, env=environment, start_new_session=True, preexec_fn=_end_with_parent, **streams)


def _end_with_parent() -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)


def _supervise(command: Sequence[str], patience_s: float) -> int:
    process = _start(command, os.environ)

    def terminate(*_: object) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)  # asking again must not put the deadline off
        signal.setitimer(signal.ITIMER_REAL, patience_s)
        process.terminate()

    signal.signal(signal.SIGALRM, lambda *_: process.kill())
    signal.signal(signal.SIGTERM, terminate)
    code = process.wait()
    with suppress(ProcessLookupError, PermissionError):  # nothing is left; macOS says the latter of zombies
        os.killpg(process.pid, signal.SIGKILL)
    return code


if __name__ == "__main__":
    sys.exit(_supervise(sys.argv[2:], float(sys.argv[1])))
