"""The file systems that are mounted, as Linux lists them in `/proc/self/mountinfo` (see proc_pid_mountinfo(5))."""

import os
import re
from pathlib import Path
from typing import NamedTuple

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
