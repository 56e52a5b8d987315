"""The limits that a container, a pod, systemd or Slurm sets on this process, by cgroups of version 1 or 2.

Groups are nested, and the limit of each one above the process holds too.
"""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from curation import mounts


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
        lines = (mounts.PROCESS / "cgroup").read_text().splitlines()
    except OSError:
        return
    mounted = mounts.mounts()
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
