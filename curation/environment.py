"""What the environment says about the user, and variables for libraries that take a setting in no other way."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

SEGMENT_COPIES = "CLIPMILL_SEGMENT_COPIES"
"""The environment variable that names a job's folder of `curation.storage.segment_copies`."""


def config_folder() -> Path:
    """Return the folder of this user's own files of Clipmill. It may not exist yet."""
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "clipmill"


@contextmanager
def in_environment(name: str, value: str) -> Iterator[None]:
    """Set the variable, and restore its earlier value, or its absence, when the block ends."""
    before = os.environ.get(name)
    os.environ[name] = value
    try:
        yield
    finally:
        if before is None:
            del os.environ[name]
        else:
            os.environ[name] = before
