"""CPU time, size and PSNR of x264's settings for stored edges and for repaired clips, against other settings.

    python -m tests.benchmarks.encoding.encoders VIDEO...

It encodes the first two seconds of each video on one thread. The size is the geometric mean over the videos.
"""

from fractions import Fraction
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import av
import cv2
import numpy as np
from av.video.frame import PictureType, VideoFrame

from curation.clips.encode import X264_OPTIONS, X264_PARAMS
from curation.clips.render import _X264
from tests.benchmarks.harness import new_parser, print_table, timed

_FRAMES = 60
_LOSSLESS_DB = 60  # a frame that comes back unchanged would dominate the mean
_RATE_FACTOR = {"crf": "18", "partitions": "i4x4,i8x8"}
SETTINGS = {
    "repaired clips": X264_OPTIONS | _X264,
    "repaired clips at CRF 18, with small blocks": X264_OPTIONS | _X264 | _RATE_FACTOR,
    "stored edges": X264_OPTIONS,
    "stored edges at CRF 18, with small blocks": X264_OPTIONS | _RATE_FACTOR,
    "veryfast at CRF 18": {"preset": "veryfast", "crf": "18"},
}


class Result(NamedTuple):
    cpu_s: float
    size: int
    psnr_db: float


def first_frames(path: Path) -> tuple[list[VideoFrame], Fraction]:
    """Return them in 4:2:0, with the frame rate."""
    with av.open(path) as container:
        stream = container.streams.video[0]
        size = stream.width // 2 * 2, stream.height // 2 * 2
        frames = [frame.reformat(*size, "yuv420p") for frame in islice(container.decode(stream), _FRAMES)]
        return frames, stream.guessed_rate or Fraction(25)


def encode(frames: list[VideoFrame], rate: Fraction, options: dict[str, str]) -> Result:
    encoder: Any = av.CodecContext.create("libx264", "w")
    encoder.width, encoder.height, encoder.pix_fmt = frames[0].width, frames[0].height, "yuv420p"
    encoder.time_base, encoder.framerate, encoder.thread_count = 1 / rate, rate, 1
    encoder.options = options | {"x264-params": f"{X264_PARAMS}:scenecut=0"}
    for number, frame in enumerate(frames):
        frame.pts, frame.time_base, frame.pict_type = number, 1 / rate, PictureType.NONE
    with timed() as cost:
        packets = [packet for frame in (*frames, None) for packet in encoder.encode(frame)]
    decoder: Any = av.CodecContext.create("h264", "r")
    decoded = (frame for packet in (*packets, None) for frame in decoder.decode(packet))
    psnr_db = [cv2.PSNR(a.to_ndarray(), b.to_ndarray()) for a, b in zip(frames, decoded, strict=True)]
    return Result(cost.cpu_s, sum(packet.size for packet in packets), float(np.minimum(psnr_db, _LOSSLESS_DB).mean()))


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path, nargs="+")
    results: dict[str, list[Result]] = {name: [] for name in SETTINGS}
    for path in parser.parse_args().videos:
        frames, rate = first_frames(path)
        for name, options in SETTINGS.items():
            results[name].append(encode(frames, rate, options))
    rows = []
    for name, of_videos in results.items():
        cpu_s, sizes, psnr_db = np.transpose(of_videos)
        size_kb = np.exp(np.log(sizes).mean()) / 1000
        rows.append([name, f"{cpu_s.sum():.1f}", f"{size_kb:.0f}", f"{psnr_db.mean():.1f}", f"{psnr_db.min():.1f}"])
    print_table(["x264", "CPU s", "kB", "mean PSNR", "worst video"], rows)


if __name__ == "__main__":
    main()
