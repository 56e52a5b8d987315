"""What differs between operating systems, and how much of the machine this process may use."""

import math
import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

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
    return min(cpu_quotas(), default=math.inf)


def total_memory() -> int:
    """Bytes of memory of the machine, or of the container if that has fewer."""
    installed = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return min([installed, *(group.limit for group in memory_limits())])


def workers_in_memory() -> int:
    """How many processes that decode video fit into the memory beside their driver; at least one."""
    return max(1, (total_memory() - _DRIVER_BYTES) // _WORKER_BYTES)


def free_memory() -> int:
    """Bytes of memory that this process can still get."""
    try:
        with open("/proc/meminfo") as file:
            free = next(int(line.split()[1]) * 1024 for line in file if line.startswith("MemAvailable"))
    except OSError, StopIteration:
        pages = "SC_AVPHYS_PAGES" if "SC_AVPHYS_PAGES" in os.sysconf_names else "SC_PHYS_PAGES"  # macOS has no count
        free = os.sysconf("SC_PAGE_SIZE") * os.sysconf(pages)
    return min([free, *(max(0, group.limit - group.used) for group in memory_limits())])


# ----------------------------------------------------------------------------------------------------------------------
# The limits that a container, a pod, systemd or Slurm sets on this process, by cgroups of version 1 or 2.
#
# Groups are nested, and the limit of each one above the process holds too.


class MemoryLimit(NamedTuple):
    """The bytes that a group may use, and those that it uses without the file cache that it can give up."""

    limit: int
    used: int


class _MemoryFiles(NamedTuple):
    limit: str
    usage: str
    cache_key: str  # in memory.stat


_MEMORY_FILES = (
    _MemoryFiles("memory.max", "memory.current", "inactive_file"),
    _MemoryFiles("memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file"),
)


def cpu_quotas() -> Iterator[float]:
    """The CPUs' worth of time that each group with a quota allows."""
    for group in _groups("cpu"):
        words = _words(group / "cpu.max") or _words(group / "cpu.cfs_quota_us") + _words(group / "cpu.cfs_period_us")
        if len(words) == 2 and all(word.isdecimal() and int(word) for word in words):  # none is "max", or -1
            quota, period = map(int, words)
            yield quota / period


def memory_limits() -> Iterator[MemoryLimit]:
    """The limit of each group that has one. Version 1 writes a huge number for none."""
    for group in _groups("memory"):
        for files in _MEMORY_FILES:
            if limit := _number(group / files.limit):
                words = _words(group / "memory.stat")
                cache = dict(zip(words[::2], words[1::2], strict=False)).get(files.cache_key, 0)
                yield MemoryLimit(limit, max(0, _number(group / files.usage) - int(cache)))


def _groups(controller: str) -> Iterator[Path]:
    """The folders of the process's group and of the groups above it, as far as they are mounted."""
    try:
        lines = (PROCESS / "cgroup").read_text().splitlines()
    except OSError:
        return
    mounted = mounts()
    for line in lines:
        _, controllers, name = line.split(":", 2)
        if not controllers:
            candidates = [mount for mount in mounted if mount.kind == "cgroup2"]
        elif controller in controllers.split(","):
            candidates = [mount for mount in mounted if mount.kind == "cgroup" and controller in mount.options]
        else:
            continue
        for mount in candidates:
            with suppress(ValueError):  # the mount shows another branch of the groups
                inside = Path(name).relative_to(mount.root)
                yield from (mount.point / each for each in (inside, *inside.parents))


def _number(path: Path) -> int:
    """The number in a file; 0 if it is missing or says "max"."""
    text = "".join(_words(path))
    return int(text) if text.isdecimal() else 0


def _words(path: Path) -> list[str]:
    try:
        return path.read_text().split()
    except OSError:
        return []


# ----------------------------------------------------------------------------------------------------------------------
# The file systems that are mounted, as Linux lists them in `/proc/self/mountinfo` (see proc_pid_mountinfo(5)).

PROCESS = Path("/proc/self")
BUCKETS = {"fuse.s3fs", "fuse.gcsfuse", "fuse.rclone"}
"""The kinds of mounts that show an object store as a folder."""


class Mount(NamedTuple):
    """The folder `root` of a file system, which is seen at `point`."""

    root: Path
    point: Path
    kind: str
    options: frozenset[str]


def mounts() -> list[Mount]:
    """All mounts of this process, those that hide others last. Other systems than Linux list none."""
    try:
        lines = os.fsdecode((PROCESS / "mountinfo").read_bytes()).splitlines()
    except OSError:
        return []
    found = []
    for line in lines:
        of_mount, _, of_file_system = line.partition(" - ")
        root, point = of_mount.split(" ")[3:5]
        kind, *_, options = of_file_system.split(" ")
        found.append(Mount(_unescaped(root), _unescaped(point), kind, frozenset(options.split(","))))
    return found


def mount_of(path: Path) -> Mount | None:
    """The mount that holds a file or folder, if it is known."""
    path = path.resolve()
    above = [mount for mount in reversed(mounts()) if path.is_relative_to(mount.point)]
    return max(above, key=lambda mount: len(mount.point.parts), default=None)


def _unescaped(field: str) -> Path:
    return Path(re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), field))
