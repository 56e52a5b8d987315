"""The CPU time of a process together with those that work for it."""

import os
import threading

_elsewhere_s = 0.0
_lock = threading.Lock()


class CpuClock:
    """Counts this process, the children that it has ended, and what `count_elsewhere` is told."""

    def __init__(self) -> None:
        self._counted_s = _spent_s()

    def lap(self) -> float:
        """Return the seconds since the last lap, or since the clock was made."""
        before_s, self._counted_s = self._counted_s, _spent_s()
        return self._counted_s - before_s


def count_elsewhere(cpu_s: float) -> None:
    """Add the time of a Ray task or of a child that still runs. Take a child's back when it has ended."""
    global _elsewhere_s
    with _lock:
        _elsewhere_s += cpu_s


def _spent_s() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system + _elsewhere_s
