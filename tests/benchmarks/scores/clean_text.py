"""Text detectors against model-labelled lines of text in real frames (clean_text.json; boxes in percent).

    python -m tests.benchmarks.scores.clean_text FOLDER [--part tuning]

FOLDER holds the videos of clean_videos.json.
"""

from pathlib import Path

import cv2
import numpy as np

from curation.scorers.text.fast_text import FastTextArea
from curation.scorers.text.text_area import CraftTextArea, union_mask
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.benchmarks.clean_clips.clean_labels import find_videos
from tests.benchmarks.harness import new_parser, print_table, read_list, timed, with_interval

_THRESHOLD = 0.07  # the paper's limit on the text area


def compare(frames: list[np.ndarray], truths: list[np.ndarray]) -> None:
    """Print both detectors' results on RGB frames, against masks of their text. Intervals resample the frames."""
    true = np.array([mask.mean() for mask in truths])
    print(f"{len(frames)} frames, {(true > 0).sum()} with text, {(true > _THRESHOLD).sum()} above 7 %")
    # The default job shows its detector luma only.
    grey = [cv2.cvtColor(cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY), cv2.COLOR_GRAY2RGB) for frame in frames]
    rows, ones = [], np.ones(len(frames))
    for detector, shown in ((FastTextArea(), grey), (CraftTextArea(threads=1), frames)):
        detector.boxes(frames[0])
        with timed() as cost:
            masks = [union_mask(detector.boxes(frame), *frame.shape[:2]) for frame in shown]
        area = np.array([mask.mean() for mask in masks])
        both = np.array([(mask & truth).mean() for mask, truth in zip(masks, truths, strict=True)])
        is_right = (area > _THRESHOLD) == (true > _THRESHOLD)
        ratios = [(is_right, ones), (np.abs(area - true), ones), (both, area), (both, true)]
        percentages = [with_interval(100 * counts, totals, digits=1) for counts, totals in ratios]
        rows.append([detector.name, *percentages, f"{cost.cpu_s / len(frames):.3f}"])
    print_table(["%", "on the right side of 7 %", "error of the area", "precision", "recall", "CPU s a frame"], rows)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--part", choices=("tuning", "test"), default="test")
    options = parser.parse_args()
    paths = {video["sha256"]: path for path, video in find_videos(options.folder, options.part, "half").items()}
    frames, truths = [], []
    for label in read_list("clean_text"):
        if label["sha256"] in paths:
            info = probe(paths[label["sha256"]])
            ((_, frame),) = FilmFrames(info).full([info.pts[label["frame"]]], short_side_px=480)
            corners = np.reshape(label["text"], (-1, 4))[:, [[0, 1], [2, 1], [2, 3], [0, 3]]]
            frames.append(frame)
            truths.append(union_mask(list(corners * frame.shape[1::-1] / 100), *frame.shape[:2]))
    compare(frames, truths)


if __name__ == "__main__":
    main()
