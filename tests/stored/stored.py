"""What releases stored, unpacked where it was made: datasets and training runs name their films and models by place."""

import fcntl
import shutil
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

PLACE = Path("/tmp/clipmill-released")
"""The same folder on every machine."""
ARCHIVES = sorted(Path(__file__).parent.glob("*.tar.xz"))
"""One for each release, called by its commit; `tests.stored.make_stored` makes them."""
NEWEST = Path(__file__).with_name("a3424b7.tar.xz")
_WITH_JUMP_CUTS = ("a3424b7",)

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


def pack(place: Path, archive: Path) -> None:
    """All of it without owners and times, so that it tells nothing of the machine."""

    def plain(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = member.mtime = 0
        member.uname = member.gname = ""
        return member

    with tarfile.open(archive, "w:xz", preset=9) as tar:
        for path in sorted(place.iterdir()):
            tar.add(path, path.name, filter=plain)
    print(f"{archive}: {archive.stat().st_size / 1e6:.1f} MB")
