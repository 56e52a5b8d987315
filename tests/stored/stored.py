"""What releases stored, unpacked where it was made: datasets and training runs name their films and models by place."""

import fcntl
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

PLACE = Path("/tmp/clipmill-released")
"""The same folder on every machine."""
HERE = Path(__file__).parent
ARCHIVES = sorted(HERE.glob("*.tar.xz"))
"""One for each release, called by its commit; `tests.stored.make` makes them."""
NEWEST = HERE / "8a85009.tar.xz"
_WITH_JUMP_CUTS = ("a3424b7", "3bdbaa6", "8a85009")

SAMPLE = ["image-to-video", "--model", f"{PLACE}/model", "--image", f"{PLACE}/picture.png"]
SAMPLE += ["--seed", "5", "--steps", "2", "--size", "48x32"]
"""What `clipmill sample` was asked for `sampled/`."""


def finds_jump_cuts(request: pytest.FixtureRequest) -> bool:
    """Say whether the test's release cuts where a square jumps back, which gives its dataset a seventh clip."""
    return any(commit in request.node.name for commit in _WITH_JUMP_CUTS)


@contextmanager
def alone() -> Iterator[Path]:
    """PLACE, empty and for this process only while the block runs: another test waits."""
    with PLACE.with_suffix(".lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        shutil.rmtree(PLACE, ignore_errors=True)
        PLACE.mkdir()
        try:
            yield PLACE
        finally:
            shutil.rmtree(PLACE, ignore_errors=True)


@contextmanager
def unpacked(archive: Path) -> Iterator[Path]:
    """PLACE with all that a release stored, as it left it."""
    with alone() as folder:
        shutil.unpack_archive(archive, folder)
        yield folder
