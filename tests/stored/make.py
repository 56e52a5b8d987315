"""Makes the samples of the installed release, for later releases to open: `tests/stored/KIND/COMMIT.tar.xz`.

python -m tests.stored.make [KIND...]       # in a checkout of the release; some minutes

Without arguments, it makes those that every release needs.
"""

import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import clipmill
from tests.stored import make_additions, make_choices, make_datasets, make_large, make_stored, make_wan
from tests.stored.stored import HERE, alone

# Each maker fills an empty folder, and returns the folder to pack.
OF_EVERY_RELEASE = {
    ".": make_stored.make,
    "versions": make_additions.make_versions,
    "preset": make_datasets.make_preset,
    "exports": make_datasets.make_exports,
    "tiers": make_datasets.make_tiers,
    "uploads": make_datasets.make_uploads,
    "wan": make_wan.make,
}
MAKERS = OF_EVERY_RELEASE | {
    "unfinished": make_additions.make_unfinished,
    "choices": make_choices.make,
    "large": make_large.make,
}


def main() -> None:
    os.environ |= {"RAY_USAGE_STATS_ENABLED": "0", "HF_HUB_OFFLINE": "1", "OMP_NUM_THREADS": "1"}
    name = f"{commit()}.tar.xz"
    for kind in sys.argv[1:] or OF_EVERY_RELEASE:
        maker = MAKERS[kind]
        with alone() as place:
            if maker.__module__ == make_additions.__name__:
                shutil.unpack_archive(HERE / name, place)
            pack(maker(place), HERE / kind / name)


def commit() -> str:
    """Return the commit of the installed Clipmill."""
    command = ["git", "-C", Path(clipmill.__file__).parent, "rev-parse", "HEAD"]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout[:7]


def pack(folder: Path, archive: Path) -> None:
    """Pack a folder without owners and times, so that it tells nothing of the machine."""

    def plain(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = member.mtime = 0
        member.uname = member.gname = ""
        return member

    archive.parent.mkdir(exist_ok=True)
    with tarfile.open(archive, "w:xz", preset=9) as tar:
        for path in sorted(folder.iterdir()):
            tar.add(path, path.name, filter=plain)
    print(f"{archive}: {archive.stat().st_size / 1e6:.1f} MB")


if __name__ == "__main__":
    main()
