"""How much sooner the default job finishes one long video on several cores than on one.

    python -m tests.benchmarks.jobs.long_video VIDEOS WORK

Joins up to 40 s each of the HD videos in the folder VIDEOS into ten minutes of 720p H.264 with audio, which stay in
WORK for the next run, and takes their first minute as a second video. Each is curated by the command, from its start to
the report, on one core and on `--cores`. Needs `ffmpeg`, Linux and an idle machine. Exit code 1 if the datasets differ.

Two controls follow. Separate jobs, one on each core, show the most that this machine's cores give together. A run in
which the video is not split shows what the ranges cost, and whether they change a clip.
"""

import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import av
import numpy as np
import psutil

from pipelines.catalog.dataset import Dataset
from tests.benchmarks.harness import new_parser
from tests.pipelines.job.jobs import content

_PIECE_S = 40
_ENCODING = "-vf scale=1280:720,setsar=1,fps=30 -pix_fmt yuv420p -c:v libx264 -preset superfast -crf 25 -ac 2 -ar 48000"
# The pieces keep their own color tags, and a video whose format changes would be re-encoded whole.
_TAGS = "colour_primaries=1:transfer_characteristics=1:matrix_coefficients=1:video_full_range_flag=0"
_COMMAND = "import runpy; runpy.run_module('pipelines.commands.main', run_name='__main__')"
_UNSPLIT = f"from curation.cuts import ranges; ranges.RANGE_FRAMES = 10**9; {_COMMAND}"


class Times(NamedTuple):
    """`cpu_s`: of this process's finished descendants. `machine_s`: CPU time of all programs."""

    wall_s: float
    cpu_s: float
    machine_s: float

    @classmethod
    def now(cls) -> Times:
        machine, children = psutil.cpu_times(), resource.getrusage(resource.RUSAGE_CHILDREN)
        return cls(
            time.monotonic(), children.ru_utime + children.ru_stime, machine.user + machine.nice + machine.system
        )


def ffmpeg(*arguments: object) -> None:
    subprocess.run(["ffmpeg", "-nostdin", "-v", "error", "-y", *map(str, arguments)], check=True)


def usable_s(path: Path) -> float:
    """How much to take of a video; 0 unless it is HD with audio."""
    try:
        with av.open(str(path)) as container:
            video = container.streams.video[0]
            fits = min(video.width, video.height) >= 720 and container.streams.audio
            return min(_PIECE_S, (container.duration or 0) // av.time_base) if fits else 0
    except av.error.FFmpegError, IndexError:
        return 0


def join(folder: Path, target: Path, seconds: float) -> None:
    with tempfile.TemporaryDirectory(dir=target.parent) as name:
        pieces, total = list[Path](), 0.0
        for path in sorted(folder.iterdir()):
            if total < seconds and (length := usable_s(path)):
                pieces.append(Path(name) / f"{len(pieces)}.mp4")
                ffmpeg("-i", path, "-t", length, "-threads", 1, *_ENCODING.split(), pieces[-1])
                total += length
        if total < seconds:
            sys.exit(f"{folder}: has only {total:.0f} s of HD video with audio")
        listing, whole = Path(name) / "list.txt", Path(name) / "whole.mp4"
        listing.write_text("".join(f"file '{each.name}'\n" for each in pieces))
        ffmpeg("-f", "concat", "-i", listing, "-t", seconds, "-c", "copy", "-bsf:v", f"h264_metadata={_TAGS}", whole)
        whole.rename(target)


def curate(video: Path, jobs: dict[Path, list[int]], program: str = _COMMAND) -> Times:
    """Run these jobs at once. `jobs`: by its output, the cores to which each is pinned."""
    for out in jobs:
        shutil.rmtree(out, ignore_errors=True)
    before = Times.now()
    running = [
        subprocess.Popen(
            [
                sys.executable,
                "-c",
                program,
                "curate",
                video,
                "-o",
                out,
                "--preset=none",
                "--set",
                f"resources.cpus={len(cores)}",
            ],
            stdout=subprocess.DEVNULL,
            preexec_fn=partial(os.sched_setaffinity, 0, cores),
        )
        for out, cores in jobs.items()
    ]
    codes = [each.wait() for each in running]
    if any(codes):
        sys.exit(f"{video}: a job failed")
    return Times(*np.subtract(Times.now(), before))


def is_same(one: Path, other: Path) -> bool:
    """Whether the tables of clips and sources and the media are, byte for byte."""
    first, second = content(Dataset(one)), content(Dataset(other))
    return all(first[name] == second.get(name) for name in first if name.startswith(("clips", "media", "sources")))


def clips_of(out: Path) -> dict[str, dict[str, Any]]:
    """The rows by `clip_id`, with the bytes of clip and thumbnail in place of where these are stored."""
    dataset = Dataset(out)
    rows = dataset.clips().to_pylist()
    for row in rows:
        file = f"media/{row.pop('media_file')}"
        for kind in ("media", "thumbnail"):
            row[kind] = dataset.storage.read_range(file, row.pop(f"{kind}_offset"), row[f"{kind}_size"])
    return {row["clip_id"]: row for row in rows}


def compare_clips(split: Path, whole: Path) -> str:
    ours, theirs = clips_of(split), clips_of(whole)
    shared = ours.keys() & theirs.keys()
    differ = Counter(name for key in shared for name in ours[key] if repr(ours[key][name]) != repr(theirs[key][name]))
    return f"{len(ours)} clips, {len(theirs)} unsplit, {len(shared)} in both; differences by column: {dict(differ)}"


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--cores", type=int, default=2)
    parser.add_argument("--seconds", type=int, default=600, help="of the long video; the short one has a tenth")
    options = parser.parse_args()
    work, cores = options.work, sorted(os.sched_getaffinity(0))[: options.cores]
    work.mkdir(parents=True, exist_ok=True)
    short, long = (work / f"{seconds}-s.mp4" for seconds in (options.seconds // 10, options.seconds))
    if not long.exists():
        join(options.videos, long, options.seconds)
    ffmpeg("-i", long, "-t", options.seconds // 10, "-c", "copy", short)

    def show(run: str, times: Times, one_core_s: float) -> None:
        others_s, speed = times.machine_s - times.cpu_s, one_core_s / times.wall_s
        print(f"| {run} | {times.wall_s:.1f} | {times.cpu_s:.1f} | {speed:.2f} | {others_s:.1f} |", flush=True)

    print("| run | wall s | CPU s | speed | CPU s of other programs |\n|---|---|---|---|---|")
    same = True
    for video in (short, long):
        one, several = work / f"{video.stem}-on-1", work / f"{video.stem}-on-{len(cores)}"
        alone = curate(video, {one: cores[:1]})
        show(one.name, alone, alone.wall_s)
        show(several.name, curate(video, {several: cores}), alone.wall_s)
        same &= is_same(one, several)
        if video == short:
            apart = {work / f"apart-{core}": [core] for core in cores}
            show(f"{video.stem}, a job on each core", curate(video, apart), len(cores) * alone.wall_s)
    print(f"the datasets are {'the same' if same else 'NOT the same'}")
    show(f"{long.stem}-unsplit", curate(long, {work / "unsplit": cores[:1]}, _UNSPLIT), alone.wall_s)
    print(compare_clips(several, work / "unsplit"))
    sys.exit(not same)


if __name__ == "__main__":
    main()
