"""What `crop: auto` costs on export, and whether it drops the right frames.

    python -m tests.benchmarks.repair VIDEO...

Cost: the first three seconds of each video, cropped at the top and the bottom to 80 % of their height, against the
ffmpeg command with its default encoder settings. Frames: the same seconds are given repeats (25 and 15 fps in 30) and
encoded; a step between two delivered frames is right if it advances by exactly one original frame. The peer samples by
time. Videos that are still, or repeat frames themselves, have no ground truth and count for the cost only.
"""

import os
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

import numpy as np

from curation.video.frames import FilmFrames
from curation.video.probe import probe
from curation.video.repeats import frame_changes, frames_to_keep
from tests.curation.clips.deliveries import cropped


def ffmpeg(*arguments: object, data: bytes | None = None) -> None:
    *options, output = map(str, arguments)
    command = ["ffmpeg", "-v", "error", "-y", "-threads", "1", *options, "-threads", "1", output]
    subprocess.run(command, input=data or b"", check=True)


def cpu_s() -> float:
    return sum(os.times()[:4])


def measure(video: str, folder: Path, sums: dict[str, float], phase: int) -> None:
    clip, other = folder / "clip.mp4", folder / "other.mp4"
    ffmpeg("-i", video, "-t", 3, "-an", "-c", "copy", clip)
    info = probe(clip)
    width, height = info.display_size[0] // 2 * 2, int(info.display_size[1] * 0.4) * 2
    start = cpu_s()
    result = cropped(clip.read_bytes(), (0, 2, width, height))
    middle = cpu_s()
    ffmpeg("-i", clip, "-vf", f"crop={width}:{height}:0:2", other)
    found = {"video s": info.duration_s, "CPU s": middle - start, "ffmpeg CPU s": cpu_s() - middle}
    found |= {"stored MB": clip.stat().st_size / 1e6, "MB": len(result) / 1e6, "ffmpeg MB": other.stat().st_size / 1e6}
    images = np.stack([image for _, image in FilmFrames(info).stream(size=(320, 180))])
    change = np.abs(np.diff(images[:, ::3, ::3].astype(int), axis=0)).mean((1, 2, 3))
    moves = np.median(change) > 0.2 and np.percentile(change, 8) > 0.2 * np.median(change)
    for rate in (25, 15) if moves else ():
        shown = np.arange(phase, len(images) * 30 // rate) * rate // 30
        raw = ("-f", "rawvideo", "-pix_fmt", "rgb24", "-s", "320x180", "-r", 30, "-i", "-")
        ffmpeg(*raw, "-pix_fmt", "yuv420p", "-preset", "veryfast", other, data=images[shown].tobytes())
        count = len(shown) * rate // 30
        by_time = ((np.arange(count) + 0.5) * 30 / rate).astype(int)
        found[f"{rate} in 30: steps"] = count - 1
        changes = frame_changes(image[..., 1] for _, image in FilmFrames(probe(other)).stream())
        for name, kept in (("right", frames_to_keep(changes, count)), ("right by time", by_time)):
            found[f"{rate} in 30: {name}"] = int((np.diff(shown[kept]) == 1).sum())
    print(Path(video).name, info.display_size, *(f"{value:.4g}" for value in found.values()), flush=True)
    for key, value in found.items():
        sums[key] += value


def main() -> None:
    sums: dict[str, float] = defaultdict(float)
    with tempfile.TemporaryDirectory() as folder:
        for number, video in enumerate(sys.argv[1:]):
            measure(video, Path(folder), sums, number % 6)
    print(*(f"{key:<24}{value:9.1f}" for key, value in sums.items()), sep="\n")


if __name__ == "__main__":
    main()
