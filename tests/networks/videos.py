"""Downloads the videos that one of the package's networks is trained on, or those of a benchmark.

    python -m tests.networks.videos overlays FOLDER
    python -m tests.networks.videos tests/benchmarks/lists/clean_videos.json FOLDER --part test

A list is a JSON array. Each video has its `source` address, the `sha256` of its file and its labels. `licence` is what
the video's repository states, which need not be the video's own. Of a network's list, only the videos that training
uses are downloaded.

The same command resumes. Files that are gone or have changed are named and left out, and the exit code is 1. The videos
belong to their authors: do not publish them.
"""

import argparse
import json
import re
import shutil
import sys
import urllib.parse
import urllib.request
from collections.abc import Iterable
from http.client import HTTPException
from pathlib import Path
from typing import Any

from curation.plural import plural
from curation.weights.packaged import file_sha256

Video = dict[str, Any]
"""An entry of a list."""

_HERE = Path(__file__).parent
LISTS = {
    "cuts": _HERE / "cuts/films.json",
    "overlays": _HERE / "overlays/videos.json",
    "agencies": _HERE / "overlays/agencies.json",
    "camera": _HERE / "camera/videos.json",
    "checks": _HERE / "checks/videos.json",
}
"""The training videos of each network."""

_NON_COMMERCIAL = "(non-commercial)"  # ends the name of such a licence in every list
_UNPINNED = re.compile(r"https://github\.com/[^/]+/[^/]+/blob/(?![0-9a-f]{40}/)")
_TIMEOUT_S = 60


def may_train_on(video: Video) -> bool:
    """Not if its licence is non-commercial, nor if its address names no commit, so that the file may change."""
    return not video.get("licence", "").endswith(_NON_COMMERCIAL) and not _UNPINNED.match(video.get("source", ""))


def find_files(videos: Iterable[Video], *folders: Path) -> dict[Path, Video]:
    """The videos that are in the folders under any name, once each and in the order of the list."""
    files = [path for folder in folders for path in sorted(folder.absolute().rglob("*")) if path.is_file()]
    paths = {file_sha256(path): path for path in reversed(files)}
    return {paths[video["sha256"]]: video for video in videos if video["sha256"] in paths}


def file_url(source: str) -> str:
    """Where the bytes are, if `source` is the page of a file on GitHub."""
    raw = re.sub(r"^(https://github\.com/[^/]+/[^/]+)/blob/", r"\1/raw/", source)
    return urllib.parse.quote(raw, safe=":/%")


def download(video: Video, folder: Path) -> None:
    """Names the file after its hash. Raises OSError, HTTPException or, for other content, ValueError."""
    path = folder / f"{video['sha256'][:16]}{Path(_addresses(video)[0]).suffix}"
    if path.exists() and file_sha256(path) == video["sha256"]:
        return
    partial = path.with_suffix(".part")
    try:
        with partial.open("wb") as out:
            for address in _addresses(video):
                with urllib.request.urlopen(file_url(address), timeout=_TIMEOUT_S) as answer:
                    shutil.copyfileobj(answer, out)
        if file_sha256(partial) != video["sha256"]:
            raise ValueError("the file is incomplete, or has changed since it was labelled")
        partial.replace(path)
    finally:
        partial.unlink(missing_ok=True)


def _addresses(video: Video) -> list[str]:
    """Return its address or, for the playlist of a stream, those of the `segments` that make its file."""
    if not (segments := video.get("segments")):
        return [video["source"]]
    names = map(segments["pattern"].format, range(segments["first"], segments["first"] + segments["count"]))
    return [urllib.parse.urljoin(video["source"], name) for name in (segments.get("init"), *names) if name]


def _wanted(name: str, part: str | None) -> list[Video]:
    """Raises OSError or ValueError."""
    videos = json.loads(LISTS.get(name, Path(name)).read_text(encoding="utf-8"))
    if not isinstance(videos, list) or not all(map(_has_address, videos)):
        raise ValueError("it is not a list of videos that each have a `source` and a `sha256`")
    videos = [video for video in videos if part in (None, video.get("part"))]
    if not videos:
        raise ValueError(f"it has no videos of the part {part}" if part else "it has no videos")
    return list(filter(may_train_on, videos)) if name in LISTS else videos


def _has_address(video: object) -> bool:
    if not isinstance(video, dict):
        return False
    return isinstance(video.get("source"), str) and bool(re.fullmatch("[0-9a-f]{64}", str(video.get("sha256"))))


def _download_all(videos: list[Video], folder: Path) -> int:
    """Returns how many are left out."""
    failed = 0
    for number, video in enumerate(videos, 1):
        print(f"{number} of {len(videos)}: {video['source']}", flush=True)
        try:
            download(video, folder)
        except (OSError, HTTPException, ValueError) as error:
            print(f"  left out: {error}")
            failed += 1
    return failed


def main() -> None:
    """The command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("list", help=f"{', '.join(LISTS)}, or the path of a list")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--part", choices=("tuning", "test"), help="of a benchmark's list")
    options = parser.parse_args()
    try:
        videos = _wanted(options.list, options.part)
    except (OSError, ValueError) as error:
        parser.error(f"cannot use the list {options.list}: {error}. The networks' lists are {', '.join(LISTS)}.")
    try:
        options.folder.mkdir(parents=True, exist_ok=True)
        failed = _download_all(videos, options.folder)
    except OSError as error:
        sys.exit(f"cannot write to {options.folder}: {error.strerror}")
    except KeyboardInterrupt:
        sys.exit("interrupted; the same command resumes")
    print(f"{len(videos) - failed} of {plural(len(videos), 'video is', 'videos are')} in {options.folder}")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
