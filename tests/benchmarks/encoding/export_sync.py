"""How far the audio of an export's files is from their frames, measured against the source videos.

    python -m tests.benchmarks.encoding.export_sync DATASET FOLDER

Each file's audio is found in its source by cross-correlation, in its first and its last second. Each of its frames is
found by the least difference among the source's frames near that time. A frame's offset is the middle of its source
frame minus the source time of the audio in its own middle. The decision `default` gives the crop.
"""

import json
from pathlib import Path

import av
import cv2
import numpy as np

from curation.clips.delivery import Box
from curation.fetch.location import local_path
from pipelines.catalog.dataset import Dataset
from pipelines.trainers.run import Order, preview
from pipelines.trainers.write import Record
from tests.benchmarks.harness import new_parser

RATE_HZ = 16000
SEARCH_S = 0.25
SMALL = (96, 54)


def audio(path: Path) -> tuple[np.ndarray, float]:
    """Mono samples, and the time of the first."""
    with av.open(path) as video:
        resampler = av.AudioResampler("flt", "mono", RATE_HZ)
        decoded = list(video.decode(audio=0))
        samples = [each.to_ndarray()[0] for frame in [*decoded, None] for each in resampler.resample(frame)]
    return np.concatenate(samples), decoded[0].time


def frames(
    path: Path, box: Box | None = None, start_s: float = 0, end_s: float = np.inf
) -> tuple[np.ndarray, np.ndarray]:
    """Small frames with unit contrast, and the middles of their times."""
    images, times = [], []
    with av.open(path) as video:
        video.seek(int(max(0, start_s) * av.time_base))
        for frame in video.decode(video=0):
            if frame.time > end_s:
                break
            grey = frame.to_ndarray(format="gray")
            part = box.cut(grey, grey.shape[::-1]) if box else grey
            small = cv2.resize(part.astype(np.float32), SMALL, interpolation=cv2.INTER_AREA)
            images.append((small - small.mean()) / small.std())
            times.append(frame.time)
    return np.stack(images), np.array(times) + np.median(np.diff(times)) / 2


def source_time_s(piece: np.ndarray, at_s: float, source: np.ndarray, expected_s: float) -> float:
    """Where the piece begins in the source, going by its second from `at_s`."""
    second = piece[round(at_s * RATE_HZ) :][:RATE_HZ]
    first = max(0, round((expected_s + at_s - SEARCH_S) * RATE_HZ))
    near = source[first : first + round((1 + 2 * SEARCH_S) * RATE_HZ)]
    return float((first + cv2.matchTemplate(near[None], second[None], cv2.TM_CCORR_NORMED).argmax()) / RATE_HZ - at_s)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("dataset", type=Dataset)
    parser.add_argument("folder", type=Path)
    options = parser.parse_args()
    dataset, folder = options.dataset, options.folder
    record = Record(**json.loads((folder / ".clipmill.json").read_text()))
    lengths = tuple({bucket.frames for bucket in record.buckets})
    order = Order(record.trainer, model=record.model, caption="none", trigger="any", lengths=lengths)
    plan = preview(dataset, order, folder)
    assert plan.model is not None
    print("source, fps, start of the piece: offset of its frames in ms (median, 5 %, 95 %); drift of its audio in ms")
    for clip in (clip for clip in plan.clips if clip.row["has_audio"] and not clip.mute):
        source = Path(str(local_path(clip.row["source_uri"])))
        heard, first_s = audio(source)
        shown = clip.delivery(plan.model, "keep").shown
        for (name, bucket), piece in zip(clip.files, clip.pieces(plan.model), strict=True):
            path, expected_s = folder / bucket.name / f"{name}.mp4", clip.row["start_s"] + piece.start_s
            if not path.exists():
                continue
            seconds, samples = piece.end_s - piece.start_s, audio(path)[0]
            begins_s = [first_s + source_time_s(samples, at, heard, expected_s - first_s) for at in (0, seconds - 1.1)]
            theirs, their_times = frames(source, shown, expected_s - SEARCH_S, expected_s + seconds + SEARCH_S)
            offsets = []
            for image, time in zip(*frames(path), strict=True):
                near = np.abs(their_times - begins_s[0] - time) < SEARCH_S
                match = np.abs(theirs[near] - image).mean(axis=(1, 2)).argmin()
                offsets.append(their_times[near][match] - begins_s[0] - time)
            median, low, high = 1000 * np.percentile(offsets, [50, 5, 95])
            drift = 1000 * (begins_s[1] - begins_s[0])
            where = f"{source.name}, {clip.row['rate_fps']:.2f}, {expected_s:.1f} s"
            print(f"{where}: {median:+.1f}, {low:+.1f}, {high:+.1f}; {drift:+.1f}")


if __name__ == "__main__":
    main()
