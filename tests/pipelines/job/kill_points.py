"""What a dataset holds at each moment at which its job could be killed."""

import functools
import hashlib
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset


def files(root: Path) -> dict[str, str]:
    """Every file and a hash of its content."""
    found = [path for path in sorted(root.rglob("*")) if path.is_file()]
    return {str(path.relative_to(root)): hashlib.sha256(path.read_bytes()).hexdigest()[:12] for path in found}


def files_with(root, needles):
    """Parquet files are compressed, so their rows are searched too."""
    found = set()
    for name in files(root):
        data = (root / name).read_bytes()
        if name.endswith(".parquet"):
            data += repr(Dataset(root).read_table(name).to_pydict()).encode()
        found |= {name} if any(needle in data for needle in needles) else set()
    return found


def killed(work: Callable[[], object], root: Path, after: int) -> None:
    """Leave `root` as a process does that is killed after so many changes; one with fewer runs to its end."""
    changes, left = count(), root.with_name("left")

    def stop() -> None:
        if threading.current_thread() is threading.main_thread() and next(changes) == after:
            if root.exists():
                shutil.copytree(root, left, ignore=shutil.ignore_patterns("*-progress.json"))
            raise KeyboardInterrupt

    try:
        with before_each_change(stop):
            work()
    except KeyboardInterrupt:
        shutil.rmtree(root, ignore_errors=True)  # with all that was tidied up on the way out
        if left.exists():
            left.rename(root)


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
