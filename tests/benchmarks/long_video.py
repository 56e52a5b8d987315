"""How much sooner the default job finishes one long video on several cores than on one.

    python -m tests.benchmarks.long_video VIDEOS WORK

Joins up to 40 s each of the HD videos in the folder VIDEOS into ten minutes of 720p H.264 with audio, which stay in
WORK for the next run, and takes their first minute as a second video. Each is curated by the command, from its start to
the report, on one core and on `--cores`. Needs `ffmpeg`, Linux and an idle machine. Exit code 1 if the datasets differ.
"""

import argparse
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import av

from pipelines.catalog.dataset import Dataset
from tests.pipelines.job.jobs import content

_PIECE_S = 40
_ENCODING = "-vf scale=1280:720,setsar=1,fps=30 -pix_fmt yuv420p -c:v libx264 -preset superfast -crf 25 -ac 2 -ar 48000"
# The pieces keep their own color tags, and a video whose format changes would be re-encoded whole.
_TAGS = "colour_primaries=1:transfer_characteristics=1:matrix_coefficients=1:video_full_range_flag=0"


def ffmpeg(*arguments: object) -> None:
    subprocess.run(["ffmpeg", "-nostdin", "-v", "error", "-y", *map(str, arguments)], check=True)


def usable_s(path: Path) -> float:
    """How much to take of a video; 0 unless it is 720p or 1080p with audio."""
    try:
        with av.open(str(path)) as container:
            video = container.streams.video[0]
            fits = (video.width, video.height) in ((1280, 720), (1920, 1080)) and container.streams.audio
            return min(_PIECE_S, (container.duration or 0) // av.time_base) if fits else 0
    except (av.error.FFmpegError, IndexError):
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
            sys.exit(f"{folder}: has only {total:.0f} s of 720p or 1080p video with audio")
        listing, whole = Path(name) / "list.txt", Path(name) / "whole.mp4"
        listing.write_text("".join(f"file '{each.name}'\n" for each in pieces))
        ffmpeg("-f", "concat", "-i", listing, "-t", seconds, "-c", "copy", "-bsf:v", f"h264_metadata={_TAGS}", whole)
        whole.rename(target)


def curate(video: Path, out: Path, cores: int) -> tuple[float, float]:
    """Wall and CPU seconds of the whole process tree, which is pinned to so many cores."""
    shutil.rmtree(out, ignore_errors=True)
    allowed = sorted(os.sched_getaffinity(0))[:cores]
    command = [sys.executable, "-m", "pipelines.commands.main", "curate", str(video), "-o", str(out)]
    began, before = time.monotonic(), sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    subprocess.run(
        [*command, "--set", f"resources.cpus={cores}"],
        check=True,
        stdout=subprocess.DEVNULL,
        preexec_fn=lambda: os.sched_setaffinity(0, allowed),
    )
    return time.monotonic() - began, sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("videos", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--cores", type=int, default=2)
    options = parser.parse_args()
    options.work.mkdir(parents=True, exist_ok=True)
    short, long = options.work / "1-minute.mp4", options.work / "10-minutes.mp4"
    if not long.exists():
        join(options.videos, long, 600)
    ffmpeg("-i", long, "-t", 60, "-c", "copy", short)
    lines, same = ["| video | cores | wall s | CPU s | speed |", "|---|---|---|---|---|"], True
    for video in (short, long):
        outs = {cores: options.work / f"{video.stem}-on-{cores}" for cores in (1, options.cores)}
        times = {cores: curate(video, out, cores) for cores, out in outs.items()}
        for cores, (wall_s, cpu_s) in times.items():
            lines.append(f"| {video.stem} | {cores} | {wall_s:.1f} | {cpu_s:.1f} | {times[1][0] / wall_s:.2f} |")
        one, several = (content(Dataset(out)) for out in outs.values())
        same &= all(one[name] == several.get(name) for name in one if name.startswith(("clips", "media", "sources")))
    print(*lines, f"the datasets are {'the same' if same else 'NOT the same'}", sep="\n")
    sys.exit(not same)


if __name__ == "__main__":
    main()
