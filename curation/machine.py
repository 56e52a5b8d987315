"""What differs between operating systems."""

import os
import sys

USE_WSL = "Clipmill needs Linux or macOS; on Windows, run it in WSL 2: https://learn.microsoft.com/windows/wsl/install"


def is_supported() -> bool:
    """Whether this system has POSIX file locks, which protect every dataset. Windows has none."""
    try:
        import fcntl  # noqa: F401
    except ImportError:
        return False
    return sys.platform != "win32"


def cpu_count() -> int:
    """CPUs that this process may use. Only Linux can bind a process to some of them."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1
