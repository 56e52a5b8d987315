"""What differs between operating systems, and how much of the machine this process may use."""

import math
import os
import sys
from functools import cache

from curation import _cgroups

USE_WSL = "Clipmill needs Linux or macOS; on Windows, run it in WSL 2: https://learn.microsoft.com/windows/wsl/install"
_DRIVER_BYTES = 256 << 20
_WORKER_BYTES = 896 << 20  # 390 MiB on seconds of 720p, and the small frames that it keeps of a long video


def is_supported() -> bool:
    """Whether this system has POSIX file locks, which protect every dataset. Windows has none."""
    try:
        import fcntl  # noqa: F401
    except ImportError:
        return False
    return sys.platform != "win32"


def cpu_count() -> int:
    """CPUs that this process may use. Only Linux can bind a process to some of them, or give it a quota."""
    cpus = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return math.ceil(min(cpus, _cpu_quota()))


@cache
def _cpu_quota() -> float:
    return min(_cgroups.cpu_quotas(), default=math.inf)


def total_memory() -> int:
    """Bytes of memory of the machine, or of the container if that has fewer."""
    installed = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return min([installed, *(group.limit for group in _cgroups.memory_limits())])


def workers_in_memory() -> int:
    """How many processes that decode video fit into the memory beside their driver; at least one."""
    return max(1, (total_memory() - _DRIVER_BYTES) // _WORKER_BYTES)


def free_memory() -> int:
    """Bytes of memory that this process can still get."""
    try:
        with open("/proc/meminfo") as file:
            free = next(int(line.split()[1]) * 1024 for line in file if line.startswith("MemAvailable"))
    except (OSError, StopIteration):
        pages = "SC_AVPHYS_PAGES" if "SC_AVPHYS_PAGES" in os.sysconf_names else "SC_PHYS_PAGES"  # macOS has no count
        free = os.sysconf("SC_PAGE_SIZE") * os.sysconf(pages)
    return min([free, *(max(0, group.limit - group.used) for group in _cgroups.memory_limits())])
