"""Deleted videos and previews are left out of a search, with a warning."""

from pathlib import Path
from uuid import uuid4

import fsspec
import pytest

from tests.pipelines.job.described import described, filled, packed

DELETED = [
    ".trashed-1700000000-clip.mp4",
    "$RECYCLE.BIN/S-1-5-21/$R0A1B2C.mp4",
    "d/$Recycle.Bin/S-1-5-21/$R1/a.mp4",
    ".Trash-1000/files/clip.mp4",
    ".Trashes/501/clip.mov",
    "home/.local/share/Trash/files/clip.mp4",
    "#recycle/clip.mp4",
    "DCIM/.MyGalleryRecycleBin/clip.mp4",
    ".deleted/clip.mp4",
    "RECYCLED/Dc1.mp4",
    "trashbox/clip.mp4",
    "@Recycle/clip.mp4",
    ".stversions/clip~20240101-120000.mp4",
    "#snapshot/GMT-2024/clip.mp4",
]
PREVIEWS = [
    "@eaDir/gone.mp4/SYNOPHOTO_FILM_M.mp4",
    "a/.dthumb/a.mp4",
    "a/LRV_20240101_120000_11_001.mp4",
    "iPhoto Library.photolibrary/Previews/a.mov",
    "a/.@__thumb/transcode/a.mp4",
    "Photos Library.photoslibrary/resources/derivatives/0/a.mov",
    "edit/Adobe Premiere Pro Video Previews/a.PRV/Rendered.mov",
    "a.fcpbundle/Event/Transcoded Media/Proxy Media/a.mov",
]
KEPT = ["kept.mp4", "trash/a.mp4", "recycled/a.mp4", "previews/a.mp4", "Photos Library.photoslibrary/originals/0/a.mov"]
KEPT += ["#trashtag/a.mp4", "@thumbsup/a.mp4"]
FILES = dict.fromkeys([*DELETED, *PREVIEWS, *KEPT, "@eaDir/kept.mp4/SYNOPHOTO_THUMB_M.jpg"], b"video")


@pytest.mark.parametrize("kind", ["folder", "zip", "store"])
def test_only_the_users_own_videos_are_found(tmp_path: Path, kind: str) -> None:
    if kind == "store":
        uri = f"memory:///{uuid4()}"
        fsspec.filesystem("memory").pipe({f"{uri}/{name}": data for name, data in FILES.items()})
    else:
        uri = str(filled(tmp_path, FILES) if kind == "folder" else packed(tmp_path / "all.zip", FILES))
    said: list[str] = []
    found = [name.partition("::")[0].removeprefix("zip://").removeprefix(f"{uri}/") for name in described(uri, said)]
    assert sorted(found) == sorted(KEPT)
    assert f"left out {len(DELETED)} deleted videos, such as #recycle/clip.mp4; to curate one" in said[0]
    assert f"left out {len(PREVIEWS)} previews, such as @eaDir/gone.mp4" in said[1]


def test_a_glob_leaves_them_out_unless_it_asks_for_them(tmp_path: Path) -> None:
    filled(tmp_path, FILES)
    assert list(described(tmp_path / "**/*.mp4")) == sorted(f"{tmp_path}/{name}" for name in KEPT if "mp4" in name)
    (tmp_path / "list.txt").write_text("./#recycle/clip.mp4\n")
    for asked in (
        "#recycle",
        "#recycle/clip.mp4",
        "#recycle/*.mp4",
        "**/#recycle/*",
        ".trashed-1700000000-*",
        "list.txt",
    ):
        assert len(described(tmp_path / asked)) == 1, asked
