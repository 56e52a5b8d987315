"""Accuracy of the `camera` label on clips of real web videos, beside the former model's.

    python -m tests.benchmarks.camera FOLDER [--part tuning]

camera_labels.json lists each video's address and hash, and up to two of its clips as (first frame, end frame, labels).
The clips were model-labelled from still frames, the mean frame and slices through time, before either model ran on
them. A borderline clip has a second label; one with a cut inside or no discernible camera has none and is not counted.
Choose thresholds on the tuning part only.
"""

import argparse
import hashlib
import json
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from curation.scorers.motion._camera_tracks import NAME, SHORT_SIDE_PX, tracked_label
from curation.scorers.motion.camera import LABELS
from curation.scorers.motion.coarse_flow import CoarseMotion
from curation.video.frames import FilmFrames
from curation.video.probe import probe

MODELS = {NAME: tracked_label, CoarseMotion.name: lambda frames, times: CoarseMotion().score(frames, times).camera}


def clips(folder: Path, part: str) -> Iterator[tuple[np.ndarray, np.ndarray, list[str]]]:
    """Frames at 2 fps, their times and the labels of each clip."""
    paths = {hashlib.sha256(path.read_bytes()).hexdigest(): path for path in folder.rglob("*") if path.is_file()}
    for video in json.loads(Path(__file__).with_name("camera_labels.json").read_text()):
        if video["part"] != part:
            continue
        if video["sha256"] not in paths:
            print(f"not in {folder}: {video['source']}")
            continue
        info = probe(paths[video["sha256"]])
        frames = FilmFrames(info, small_short_side_px=SHORT_SIDE_PX)
        for first, end, labels in video["clips"]:
            if labels:
                pts, small = frames.small(frames.grid(2.0, int(info.pts[first]), int(info.pts[end - 1]) + 1))
                yield small, pts * float(info.time_base), labels


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--part", choices=("test", "tuning"), default="test")
    options = parser.parse_args()
    labelled = list(clips(options.folder, options.part))
    for name, model in MODELS.items():
        right: dict[str, list[bool]] = defaultdict(list)
        start = time.process_time()
        for frames, times, labels in labelled:
            found = model(frames, times)
            right["either label"].append(found in labels)
            for group in ("first label", labels[0], "one label" if len(labels) == 1 else "borderline"):
                right[group].append(found == labels[0])
        print(f"{name}: {time.process_time() - start:.1f} s of CPU time")
        for group in ("first label", "either label", "one label", "borderline", *LABELS):
            print(f"  {group:14}{sum(right[group]):4} of {len(right[group])}")


if __name__ == "__main__":
    main()
