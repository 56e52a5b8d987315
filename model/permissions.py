"""The permissions of files that libraries write."""

import shutil
from contextlib import suppress
from pathlib import Path


def follow_umask(path: Path) -> None:
    """Give a file the permissions that a new one gets in its folder. safetensors lets only the owner read its files."""
    probe = path.with_name(f".{path.name}.mode")  # the umask cannot be read without changing it for all threads
    with suppress(OSError):  # some mounts have no permissions
        probe.touch()
        try:
            shutil.copymode(probe, path)
        finally:
            probe.unlink()
