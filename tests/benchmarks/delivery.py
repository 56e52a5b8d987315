"""The export of cropped clips for Wan, against an earlier checkout of Clipmill.

    python -m tests.benchmarks.delivery VIDEOS WORK CHECKOUT

The earlier checkout curates the videos, unless WORK/dataset exists. Both then export up to 20 clips that `crop: auto`
crops; CPU time is that of the whole command. PSNR is in RGB, of two frames of each clip's first file against the stored
frame that they show. That is cropped as each side crops, and scaled with whichever of two filters suits the side
better.
"""

import io
import os
import shutil
import subprocess
import sys
from pathlib import Path

import av
import cv2
import numpy as np
from PIL import Image

import clipmill
from curation.clips.delivery import Box
from curation.video.color import interpreted

CLIPS = 20  # the first by id, which is a hash
FPS = 16
SAMPLED = (4, 28)  # of a file; the shortest has 33 frames
NEARBY_S = 0.07


def command(checkout: Path, *words: object) -> float:
    """Run `clipmill` of a checkout. Returns its CPU seconds."""
    before = sum(os.times()[2:4])
    program = [sys.executable, "-c", "from pipelines.commands.main import main; main()", *map(str, words)]
    subprocess.run(program, cwd=checkout, env=os.environ | {"PYTHONPATH": str(checkout)}, check=True)
    return sum(os.times()[2:4]) - before


def rgb(frame: av.VideoFrame) -> np.ndarray:
    """Through 16 bits, which avoids the scaler's coarse 8-bit tables."""
    deep = interpreted(frame).reformat(format="yuv444p16le", interpolation="BICUBIC")
    upright = np.rot90(deep.to_ndarray(format="rgb48le"), round(frame.rotation / 90))
    return upright.astype(np.float32) / 257


def area(image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    return cv2.resize(image, size, interpolation=cv2.INTER_AREA)


def bicubic(image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    return cv2.merge([np.asarray(Image.fromarray(each).resize(size, Image.BICUBIC)) for each in cv2.split(image)])


def references(image: np.ndarray, box: Box, size: tuple[int, int], scaled_first: bool) -> list[np.ndarray]:
    left, top, width, height = box if scaled_first else box.middle(size)
    inside = image[top : top + height, left : left + width]
    scale = max(size[0] / width, size[1] / height)
    whole = (max(size[0], round(scale * width)), max(size[1], round(scale * height))) if scaled_first else size
    left, top = (whole[0] - size[0]) // 2, (whole[1] - size[1]) // 2
    return [resize(inside, whole)[top : top + size[1], left : left + size[0]] for resize in (area, bicubic)]


def psnr_db(clip: clipmill.Clip, stored: list[av.VideoFrame], path: Path, scaled_first: bool) -> float:
    start, found = int(path.stem.rpartition("-")[2]), []
    with av.open(path) as container:
        frames = list(container.decode(video=0))
    for number in SAMPLED:
        frame, at_s = frames[number], (start + number + 0.5) / FPS
        size, box, made = (frame.width, frame.height), clip.delivery.box, rgb(frame)
        nearby = [each for each in stored if abs(each.time - at_s) < NEARBY_S]
        ideals = (ideal for each in nearby for ideal in references(rgb(each), box, size, scaled_first))
        found.append(max(cv2.PSNR(made, ideal, 255) for ideal in ideals))
    return float(np.mean(found))


def main(videos: Path, work: Path, earlier: Path) -> None:
    dataset, sides = work / "dataset", {"earlier": earlier, "now": Path(__file__).parents[2]}
    if not dataset.exists():
        command(earlier, "curate", videos, "-o", dataset, "--set", "shards.write=false")
    repaired = clipmill.open(dataset).filter({"crop": "auto"})
    chosen = [clip.clip_id for clip in repaired if clip.delivery.is_cropped and clip.duration_s > 2.2][:CLIPS]
    others = [clip.clip_id for clip in repaired if clip.clip_id not in chosen]
    clips = clipmill.open(dataset).filter({"crop": "auto", "by_hand": {"drop": others}}).save("cropped")
    options = ("--decision", "cropped", "--for", "musubi-tuner", "--caption", "none", "--trigger", "word")
    cpu_s, psnr = {}, {side: [] for side in sides}
    for side, checkout in sides.items():
        shutil.rmtree(work / side, ignore_errors=True)
        cpu_s[side] = command(checkout, "export", dataset, *options, "-o", work / side)
    for clip in clips:
        for path in sorted((work / "now").glob(f"*/{clip.clip_id}*.mp4"), key=lambda each: each.name)[:1]:
            with av.open(io.BytesIO(clip.read_bytes(stored=True))) as container:
                stored = list(container.decode(video=0))
            for side in sides:
                psnr[side].append(psnr_db(clip, stored, work / side / path.relative_to(work / "now"), side != "now"))
    in_header = sum(clip.delivery.box[:2] == (0, 0) and not clip.delivery.distinct for clip in clips)
    print(f"{len(psnr['now'])} clips, {sum(clip.duration_s for clip in clips):.0f} s; {in_header} lose no left or top")
    for side in sides:
        megabytes = sum(path.stat().st_size for path in (work / side).glob("*/*.mp4")) / 1e6
        quality = f"PSNR {np.mean(psnr[side]):.2f} dB (lowest {min(psnr[side]):.2f})"
        print(f"{side:8} {cpu_s[side]:6.1f} CPU s, {megabytes:6.1f} MB, {quality}")
    gains = np.subtract(psnr["now"], psnr["earlier"])
    print(f"{cpu_s['earlier'] / cpu_s['now']:.2f} times as fast; per clip {gains.min():+.2f} to {gains.max():+.2f} dB")


if __name__ == "__main__":
    main(*(Path(each).resolve() for each in sys.argv[1:]))
