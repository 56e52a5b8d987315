"""What a dataset holds at each moment at which its job could be killed."""

import functools
import hashlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from curation.dataset.storage import Storage


def files(root: Path) -> dict[str, str]:
    """Every file and a hash of its content."""
    found = [path for path in sorted(root.rglob("*")) if path.is_file()]
    return {str(path.relative_to(root)): hashlib.sha256(path.read_bytes()).hexdigest()[:12] for path in found}


@contextmanager
def before_each_change(act: Callable[[], object]) -> Iterator[None]:
    """While the block runs, `act` is called before anything changes in a dataset: what is there then is what a process
    leaves that is killed before this change, or right after the one before it."""
    with pytest.MonkeyPatch.context() as patch:
        for name in ("write", "rename", "remove"):
            patch.setattr(Storage, name, _announced(getattr(Storage, name), act))
        yield


def _announced(original: Callable[..., Any], act: Callable[[], object]) -> Callable[..., Any]:
    @functools.wraps(original)
    def operation(*args: Any, **kwargs: Any) -> Any:
        act()
        return original(*args, **kwargs)

    return operation
