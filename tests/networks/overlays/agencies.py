"""Makes the templates of the stock agencies' marks from the videos of agencies.json.

    python -m tests.networks.overlays.agencies FOLDER OUT.npz

Each video has the name of its `mark`, and the mark's centred `box` in fractions of the frame.
"""

import json
import sys
from pathlib import Path

import numpy as np

from curation.clips.frames import ClipFrames
from curation.scorers.overlays.agencies import TEMPLATE_SIZE, lasting_detail, reduced
from curation.scorers.overlays.bars import Rect
from tests.networks.videos import LISTS, find_files


def main(folder: str, out: str) -> None:
    """Save each template, which is the mean of its videos, and the box of the mark in it."""
    examples: dict[str, list[np.ndarray]] = {}
    boxes, size = {}, np.array(TEMPLATE_SIZE)
    for path, video in find_files(json.loads(LISTS["agencies"].read_text()), Path(folder)).items():
        detail = lasting_detail(ClipFrames(path.read_bytes()).decode().sampled)
        start, end = np.reshape(video["box"], (2, 2)) * detail.shape[::-1]
        scale = max((end - start) / size)
        whole = reduced(detail, scale, (start[1] + end[1] - scale * size[1]) / 2, TEMPLATE_SIZE)
        margins = np.rint((size - (end - start) / scale) / 2).astype(int)
        box = boxes[video["mark"]] = Rect(*margins, *(size - margins))
        examples.setdefault(video["mark"], []).append(np.zeros_like(whole))
        box.of(examples[video["mark"]][-1])[:] = box.of(whole)
    templates = np.array([np.mean(some, axis=0) for some in examples.values()], np.float16)
    np.savez_compressed(out, templates=templates, boxes=np.array(list(boxes.values())))


if __name__ == "__main__":
    main(*sys.argv[1:])
