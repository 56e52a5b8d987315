"""Which of Ray's workers are forks. None is where pytest runs by itself."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

_SERVER = Path(os.environ["FORK_SERVER"]).with_name("ray") if "FORK_SERVER" in os.environ else None


@contextmanager
def forked_workers() -> Iterator[None]:
    """A Ray that is started in the block has forks for workers, as long as it lives."""
    with pytest.MonkeyPatch.context() as patch:
        if _SERVER:
            patch.setenv("FORK_SERVER_FOR_RAY", str(_SERVER))
        yield


@contextmanager
def ordinary_workers() -> Iterator[None]:
    """Workers that it starts in the block import everything themselves, as a user's do."""
    with ExitStack() as undo:
        if _SERVER:
            undo.callback(_SERVER.rename(_SERVER.with_name("away")).rename, _SERVER)
        yield
