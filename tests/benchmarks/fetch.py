"""Downloads the videos of a list from their public repositories, for the benchmarks or for training the networks.

    python -m tests.benchmarks.fetch tests/benchmarks/clean_videos.json FOLDER --part test

The same command resumes. Most addresses name a repository's newest commit, so a file can be gone or have changed. Such
files are named and left out, and the exit code is 1. The videos belong to their authors: do not publish them.
"""

import json
import re
import sys
import urllib.parse
import urllib.request
from http.client import HTTPException
from pathlib import Path

from tests.benchmarks.harness import Video, file_hash, new_parser

_TIMEOUT_S = 60


def file_url(source: str) -> str:
    """Where the bytes are, if `source` is the page of a file on GitHub."""
    raw = re.sub(r"^(https://github\.com/[^/]+/[^/]+)/blob/", r"\1/raw/", source)
    return urllib.parse.quote(raw, safe=":/%")


def fetch(video: Video, folder: Path) -> None:
    """Names the file after its hash. Raises OSError, HTTPException or, for other content, ValueError."""
    path = folder / f"{video['sha256'][:16]}{Path(video['source']).suffix}"
    if path.exists():
        return
    partial = path.with_suffix(".part")
    try:
        with urllib.request.urlopen(file_url(video["source"]), timeout=_TIMEOUT_S) as answer:
            partial.write_bytes(answer.read())
        if file_hash(partial) != video["sha256"]:
            raise ValueError("the file has changed since it was labelled")
        partial.rename(path)
    finally:
        partial.unlink(missing_ok=True)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("list", type=Path)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--part", choices=("tuning", "test"), help="of clean_videos.json")
    options = parser.parse_args()
    videos = [video for video in json.loads(options.list.read_text()) if options.part in (None, video.get("part"))]
    if not videos or not all("source" in video for video in videos):
        parser.error(f"{options.list} has no addresses of such videos")
    options.folder.mkdir(parents=True, exist_ok=True)
    failed = 0
    for number, video in enumerate(videos, 1):
        print(f"{number} of {len(videos)}: {video['source']}", flush=True)
        try:
            fetch(video, options.folder)
        except (OSError, HTTPException, ValueError) as error:
            print(f"  left out: {error}")
            failed += 1
    print(f"{len(videos) - failed} of {len(videos)} videos are in {options.folder}")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
