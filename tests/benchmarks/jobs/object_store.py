"""Requests and wall time on an S3 server (SeaweedFS) that answers 30 ms late, against the same on a local disk.

    python -m tests.benchmarks.jobs.object_store VIDEO --videos 1000

The videos are different pieces of VIDEO, 3 s long at 320x180, and lie in the store too. The export writes all shards
again, in turns with the local one, and the medians count. The pages are Decide, Browse and Statistics in Chromium, from
the start of the dashboard. The server shares the CPUs with the job. Other load hides waiting, so run it on idle CPUs.
"""

import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from statistics import median

import fsspec

from tests.benchmarks.harness import new_parser, print_table
from tests.browser import chromium
from tests.object_store import KEYS, counting, running_server

_PAGES = ("", "/browse", "/statistics")


def write_videos(video: Path, folder: Path, number: int) -> None:
    """Ten pieces are encoded. The others differ from these in a trailing box, which gives them other ids and sizes."""
    folder.mkdir()
    for index in range(number):
        path = folder / f"{index:05d}.mp4"
        if index < 10:
            piece = ["-ss", str(index / 2), "-t", "3", "-i", video, "-an", "-vf", "fps=15,scale=320:180"]
            subprocess.run(["ffmpeg", "-nostdin", "-v", "error", *piece, "-preset", "veryfast", path], check=True)
        else:
            box = (8 + index).to_bytes(4) + b"free" + bytes(index)
            path.write_bytes((folder / f"{index % 10:05d}.mp4").read_bytes() + box)


def command(*words: object) -> list[str]:
    return [sys.executable, "-m", "pipelines.commands.main", *map(str, words)]


def open_pages(dataset: str, checkout: Path | None) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    serve = command("dashboard", dataset, "--port", port)
    with subprocess.Popen(serve, cwd=checkout, stdout=subprocess.DEVNULL) as server, chromium() as browser:
        try:
            while server.poll() is None:
                time.sleep(0.2)
                with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                    break
            page = browser.new_page()
            for path in _PAGES:
                page.goto(f"http://127.0.0.1:{port}/d/out{path}", timeout=120_000)
                page.wait_for_load_state("networkidle")
        finally:
            server.terminate()


def measure(step: str, root: str, checkout: Path | None) -> float:
    """Return the wall seconds of a step on the videos and the dataset below `root`."""
    words = {"curate": [f"{root}/videos", "-o", f"{root}/out", "--set", "scores.text=off"], "export": [f"{root}/out"]}
    began = time.perf_counter()
    if step == "pages":
        open_pages(f"{root}/out", checkout)
    else:
        subprocess.run(command(step, *words[step]), cwd=checkout, check=True, stdout=subprocess.DEVNULL)
    return time.perf_counter() - began


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("video", type=Path)
    parser.add_argument("--videos", type=int, default=10)
    parser.add_argument("--delay-ms", type=float, default=30)
    parser.add_argument("--steps", nargs="+", default=["curate", "export", "pages"])
    parser.add_argument("--exports", type=int, default=5)
    parser.add_argument("--checkout", type=Path, help="measure the code in this folder")
    parser.add_argument("--no-local", action="store_true", help="only count requests")
    parser.add_argument("--details", action="store_true", help="print the most frequent requests of each step")
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as work, running_server(Path(work)) as direct:
        os.environ.update(KEYS, AWS_DEFAULT_REGION="us-east-1")
        write_videos(asked.video, Path(work, "videos"), asked.videos)
        store = fsspec.filesystem("s3", endpoint_url=direct)
        store.mkdir("bench")
        store.put(f"{work}/videos", "bench/videos", recursive=True)
        rows = []
        with counting(direct, asked.delay_ms / 1000) as (os.environ["AWS_ENDPOINT_URL"], requests):
            for step in asked.steps:
                stored_s, local_s = [], []
                for _ in range(asked.exports if step == "export" else 1):
                    if step == "export":
                        store.rm("bench/out/shards", recursive=True)
                        shutil.rmtree(f"{work}/out/shards", ignore_errors=True)
                    requests.clear()
                    stored_s.append(measure(step, "s3://bench", asked.checkout))
                    made = list(requests)
                    if not asked.no_local and step != "pages":
                        local_s.append(measure(step, work, asked.checkout))
                wall_s = median(stored_s)
                times = [f"{wall_s:.1f}", f"{wall_s / median(local_s):.2f}"] if local_s else ["-", "-"]
                rows.append([step, len(made), f"{len(made) / asked.videos:.2f}", *times, f"{os.getloadavg()[0]:.1f}"])
                kinds = Counter(re.sub(r"[\da-f]{32}|\d{5,}|&(delim|encod|max|cont)[^&]*", "", each) for each in made)
                for kind, number in kinds.most_common(25) if asked.details else ():
                    print(step, number, kind, flush=True)
        print_table(["step", "requests", "per video", "wall s", "times the local disk's", "load"], rows)


if __name__ == "__main__":
    main()
