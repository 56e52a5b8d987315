"""Accuracy of the `camera` label on clips of real web videos, beside the former model's.

    python -m tests.benchmarks.scores.camera FOLDER [--part tuning]

FOLDER holds the videos of clean_videos.json, which has the labels of the test part. For the tuning part,
tests/networks/camera/videos.json lists up to two clips of a video as (first frame, end frame, labels).
The clips were model-labelled from still frames and slices through time, before either model ran on them. A borderline
tuning clip has a second label; a clip with a cut inside or no discernible camera has none and is not counted.
The network is trained on the tuning part.
"""

import json
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from curation.scorers.frames import Scene, without_bars
from curation.scorers.motion._camera_label import NAME, label_and_confidence
from curation.scorers.motion.camera import LABELS
from curation.scorers.motion.coarse_flow import CoarseMotion
from curation.scoring.scorer import ClipInput
from curation.video.probe import probe
from curation.video.views import SMALL_PX
from tests.benchmarks.clean_clips.clean_labels import find_videos
from tests.benchmarks.harness import new_parser, timed
from tests.curation.inspected import part_of_video, small_frames
from tests.networks.videos import LISTS

MODELS = {
    NAME: lambda scene, *_: label_and_confidence(scene.camera_path)[0],
    CoarseMotion.name: lambda _, frames, times: CoarseMotion().score(frames, times).camera,
}


def clips(folder: Path, part: str) -> Iterator[tuple[Scene, np.ndarray, np.ndarray, list[str]]]:
    """Each clip's scene inside its bars, its frames at 2 fps, their times and its labels."""
    tuning_clips = {video["sha256"]: video["clips"] for video in json.loads(LISTS["camera"].read_text())}
    for path, video in find_videos(folder, part).items():
        info = probe(Path(path))
        spans = [
            (*np.searchsorted(info.times_s, clip["span_s"]), [clip["camera"]])
            for clip in video["clips"]
            if "camera" in clip
        ]
        for first, end, labels in spans or tuning_clips.get(video["sha256"], ()):
            if labels:
                frames = part_of_video(info, first, end)
                small, times_s = small_frames(info, first + frames.numbers, SMALL_PX), frames.edges_s[frames.numbers]
                clip = ClipInput(small, times_s, b"", {"width": info.width, "height": info.height}, decoded=frames)
                run = without_bars(clip, frames.run)
                yield Scene(frames.sampled, run, frames.edges_s[:-1], float(info.nominal_rate)), small, times_s, labels


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--part", choices=("test", "tuning"), default="test")
    options = parser.parse_args()
    labelled = list(clips(options.folder, options.part))
    for name, model in MODELS.items():
        right: dict[str, list[bool]] = defaultdict(list)
        with timed() as cost:
            for scene, frames, times, labels in labelled:
                found = model(scene, frames, times)
                right["either label"].append(found in labels)
                for group in ("first label", labels[0], "one label" if len(labels) == 1 else "borderline"):
                    right[group].append(found == labels[0])
        print(f"{name}: {cost.cpu_s:.1f} s of CPU time")
        for group in ("first label", "either label", "one label", "borderline", *LABELS):
            print(f"  {group:14}{sum(right[group]):4} of {len(right[group])}")


if __name__ == "__main__":
    main()
