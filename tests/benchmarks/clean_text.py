"""Text detectors against model-labelled lines of text in real frames (clean_text.json; boxes in percent).

    python -m tests.benchmarks.clean_text FOLDER [--part tuning]

FOLDER holds the videos of clean_videos.json.
"""

import argparse
import json
import time
from pathlib import Path

import cv2
import numpy as np

from curation.scorers.text.fast_text import FastTextArea
from curation.scorers.text.text_area import CraftTextArea, union_mask
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.benchmarks.clean_labels import find_videos


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--part", choices=("tuning", "test"), default="test")
    options = parser.parse_args()
    paths = {video["sha256"]: path for path, video in find_videos(options.folder, options.part, "half").items()}
    frames, truths = [], []
    for label in json.loads(Path(__file__).with_suffix(".json").read_text()):
        if label["sha256"] in paths:
            info = probe(paths[label["sha256"]])
            ((_, frame),) = FilmFrames(info).full([info.pts[label["frame"]]], short_side_px=480)
            corners = np.reshape(label["text"], (-1, 4))[:, [[0, 1], [2, 1], [2, 3], [0, 3]]]
            frames.append(frame)
            truths.append(union_mask(list(corners * frame.shape[1::-1] / 100), *frame.shape[:2]))
    true = np.array([mask.mean() for mask in truths])
    print(f"{len(frames)} frames, {(true > 0).sum()} with text, {(true > 0.07).sum()} above 7 %")
    # The default job shows its detector luma only.
    grey = [cv2.cvtColor(cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY), cv2.COLOR_GRAY2RGB) for frame in frames]
    for detector, shown in ((FastTextArea(), grey), (CraftTextArea(threads=1), frames)):
        detector.boxes(frames[0])
        start = time.process_time()
        masks = [union_mask(detector.boxes(frame), *frame.shape[:2]) for frame in shown]
        cpu_s = (time.process_time() - start) / len(frames)
        area = np.array([mask.mean() for mask in masks])
        both = sum((mask & truth).mean() for mask, truth in zip(masks, truths, strict=True))
        print(
            f"{detector.name}: area off by {np.abs(area - true).mean():.2%} of the frame, "
            f"{((area > 0.07) == (true > 0.07)).sum()} on the right side of 7 %, pixel precision "
            f"{both / area.sum():.2f} and recall {both / true.sum():.2f}, {cpu_s:.3f} CPU seconds a frame"
        )


if __name__ == "__main__":
    main()
