"""Quality and cost of `export --even-motion`.

    python -m tests.benchmarks.encoding.even_motion VIDEO...

Quality: every other frame of 41 from the middle of a video is rebuilt from its neighbours, which is twice the gap that
an export bridges. Cost: CPU time to export the first 33 frames at 16 fps, with and without the option.
Each video needs at least 81 frames and 2.2 s.

The published figures are of the videos marked `speed` that have no cut, 20 to 50 fps and at most 832x480.
"""

from pathlib import Path

import cv2
import numpy as np

from curation.clips._delivered_frames import interpolate
from curation.clips.clip import Stretch
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from pipelines.export.sizes import best
from tests.benchmarks.harness import new_parser, timed
from tests.curation.clips.deliveries import retimed


def halfway(before: np.ndarray, after: np.ndarray) -> np.ndarray:
    first, second = (cv2.cvtColor(each, cv2.COLOR_RGB2YCrCb) for each in (before, after))
    return cv2.cvtColor(interpolate(first, second, 0.5), cv2.COLOR_YCrCb2RGB)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path, nargs="+")
    videos = parser.parse_args().videos
    print("video, fps, size; median PSNR of previous frame, blend, interpolation; CPU seconds without, with")
    medians, costs = [], []
    for path in videos:
        info = probe(path)
        size, rate = best(info.display_size, 832 * 480, 16), round(1 / np.diff(info.times_s).mean())
        assert size is not None
        video = FilmFrames(info)
        frames = [video.shrunk(each, size) for _, each in video.at(info.frames // 2 + np.arange(41))]
        psnr = [
            [cv2.PSNR(true, made) for made in (a, cv2.addWeighted(a, 0.5, b, 0.5, 0), halfway(a, b))]
            for a, true, b in zip(frames[::2], frames[1::2], frames[2::2], strict=False)
        ]
        (clip,) = retimed(path.read_bytes(), [Stretch(0, round(2.2 * rate))], rate_fps=rate, size=size, sound=False)
        cpu_s = []
        for even in (False, True):
            with timed() as cost:
                list(retimed(clip, [Stretch(0, 33)], rate_fps=16, size=size, sound=False, even_motion=even))
            cpu_s.append(cost.cpu_s)
        medians.append(np.median(psnr, axis=0))
        costs.append(cpu_s)
        print(path.name, rate, size, medians[-1].round(1), np.round(cpu_s, 2))
    print("median video:", np.median(medians, axis=0).round(1), np.median(costs, axis=0).round(2))
    print("videos in which each is best:", np.bincount(np.argmax(medians, axis=1), minlength=3))


if __name__ == "__main__":
    main()
