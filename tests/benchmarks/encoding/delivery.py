"""What the export of cropped clips for Wan loses in quality.

    python -m tests.benchmarks.encoding.delivery VIDEOS WORK

The videos are curated, unless WORK/dataset exists. Up to 20 clips that `crop: auto` crops are exported. PSNR is in RGB,
of two frames of each clip's first file against the stored frame that they show. That is cropped, and scaled with the
closer of two filters.
"""

import io
import shutil
from pathlib import Path

import av
import cv2
import numpy as np
from PIL import Image

import clipmill
from curation.clips.delivery import Box
from curation.video.color import interpreted
from pipelines.export import sizes
from tests.benchmarks.harness import new_parser, of_command

CLIPS = 20  # the first by id, which is a hash
FPS = 16
SAMPLED = (4, 28)  # of a file; the shortest has 33 frames
NEARBY_S = 0.07


def rgb(frame: av.VideoFrame) -> np.ndarray:
    """Through 16 bits, which avoids the scaler's coarse 8-bit tables."""
    deep = interpreted(frame).reformat(format="yuv444p16le", interpolation="BICUBIC")
    upright = np.rot90(deep.to_ndarray(format="rgb48le"), round(frame.rotation / 90))
    return upright.astype(np.float32) / 257


def area(image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    return cv2.resize(image, size, interpolation=cv2.INTER_AREA)


def bicubic(image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    return cv2.merge([np.asarray(Image.fromarray(each).resize(size, Image.BICUBIC)) for each in cv2.split(image)])


def references(image: np.ndarray, box: Box, size: tuple[int, int]) -> list[np.ndarray]:
    left, top, width, height = box.middle(size)
    inside = image[top : top + height, left : left + width]
    return [resize(inside, size) for resize in (area, bicubic)]


def psnr_db(clip: clipmill.Clip, stored: list[av.VideoFrame], path: Path) -> float:
    start, found = int(path.stem.rpartition("-")[2]), []
    square_size = clip.delivery.stored.width, clip.delivery.stored.height  # boxes count square pixels
    with av.open(path) as container:
        frames = list(container.decode(video=0))
    for number in SAMPLED:
        frame, at_s = frames[number], (start + number + 0.5) / FPS
        size, made = (frame.width, frame.height), rgb(frame)
        box = sizes.framed(clip.delivery, clip.stored, size).box
        nearby = [each for each in stored if abs(each.time - at_s) < NEARBY_S]
        squared = (bicubic(rgb(each), square_size) for each in nearby)
        ideals = (ideal for image in squared for ideal in references(image, box, size))
        found.append(max(cv2.PSNR(made, ideal, 255) for ideal in ideals))
    return float(np.mean(found))


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path)
    parser.add_argument("work", type=Path)
    options = parser.parse_args()
    videos, work = options.videos.resolve(), options.work.resolve()
    dataset, exported = work / "dataset", work / "exported"
    if not dataset.exists():
        of_command("curate", videos, "-o", dataset, "--preset=none", "--set", "shards.write=false")
    repaired = clipmill.open(dataset, "none").filter({"crop": "auto"})
    chosen = [clip.clip_id for clip in repaired if clip.delivery.is_cropped and clip.duration_s > 2.2][:CLIPS]
    others = [clip.clip_id for clip in repaired if clip.clip_id not in chosen]
    clips = clipmill.open(dataset, "none").filter({"crop": "auto", "by_hand": {"drop": others}}).save("cropped")
    options = ("--decision", "cropped", "--for", "musubi-tuner", "--caption", "none", "--trigger", "word")
    shutil.rmtree(exported, ignore_errors=True)
    of_command("export", dataset, *options, "-o", exported)
    psnr = []
    for clip in clips:
        for path in sorted(exported.glob(f"*/{clip.clip_id}*.mp4"), key=lambda each: each.name)[:1]:
            with av.open(io.BytesIO(clip.read_bytes(stored=True))) as container:
                psnr.append(psnr_db(clip, list(container.decode(video=0)), path))
    print(f"{len(psnr)} clips: PSNR {np.mean(psnr):.2f} dB, lowest {min(psnr):.2f}")


if __name__ == "__main__":
    main()
