"""An environment variable that holds for one block, for libraries that take a setting in no other way."""

import os
from collections.abc import Iterator
from contextlib import contextmanager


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
