"""Fits the weights of curation/scorers/overlays/_regions.py. Run it after training the overlay network.

    python -m tests.benchmarks.overlay_regions FOLDER

FOLDER holds the tuning videos of clean_videos.json. Those that the network was trained on are left out.
"""

import argparse
import json
import math
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from curation.scorers.overlays._network import Network
from curation.scorers.overlays._regions import WEIGHTS, Region
from curation.scorers.overlays.bars import Box, evenly, inside_bars
from curation.scorers.overlays.learning.footage import FPS, VIDEOS, decoded
from curation.scorers.overlays.overlays import OverlaySearch, source_layout
from tests.benchmarks import clean_labels

_PULL = {"bias": 0.01, "peak": 0.01, "faint_line": 0.1, "shared_mark": 0.1, "lone_shared_mark": 0.1}
"""Of a weight towards 0; 1 for the others."""


def labelled_regions(
    search: OverlaySearch, path: Path, clips: list[clean_labels.Labels]
) -> Iterator[tuple[Region, bool]]:
    """Each with whether it is a labelled overlay."""
    frames = decoded(path, max(clip["span_s"][1] for clip in clips))
    layout = source_layout(evenly(frames, 48))
    assert layout is not None
    scale = np.tile(frames.shape[:0:-1], 2) / 100
    for clip in clips:
        first, stop = (math.ceil(time_s * FPS) for time_s in clip["span_s"])
        shown = evenly(frames[first:stop], 10)
        if len(shown) < 2:
            continue
        true = [Box(*(scale * box[:4]).round()) for name in ("logo", "subtitles") for box in clip.get(name, ())]
        for region in search.look(shown, layout.shared, inside_bars(shown, layout.picture), range(len(shown)))[1]:
            yield region, any(region.box.within(box).area > 0.3 * min(region.box.area, box.area) for box in true)


def fitted(cues: np.ndarray, true: np.ndarray, counts: np.ndarray) -> np.ndarray:
    """Weighted logistic regression, by Newton's method."""
    pull, found = np.array([_PULL.get(name, 1) for name in WEIGHTS]), np.zeros(len(WEIGHTS))
    for _ in range(25):
        predicted = 1 / (1 + np.exp(-cues @ found))
        curvature = (cues.T * counts * predicted * (1 - predicted)) @ cues + np.diag(pull)
        found -= np.linalg.solve(curvature, cues.T @ (counts * (predicted - true)) + pull * found)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    videos = clean_labels.find_videos(parser.parse_args().folder, "tuning")
    trained_on = {video["sha256"] for video in json.loads(VIDEOS.read_text())}
    search, cues, groups = OverlaySearch(Network()), [], []
    for path, video in videos.items():
        clips = [clip for clip in video["clips"] if not clip.get("defects")]
        if clips and video["sha256"] not in trained_on:
            for region, is_true in labelled_regions(search, Path(path), clips):
                cues.append([region.cues[name] for name in WEIGHTS])
                groups.append((path, is_true))
    sizes = Counter(groups)  # a video with many clips must not decide alone
    true, counts = np.array([(group[1], sizes[group] ** -0.5) for group in groups]).T
    print(f"{len(true)} regions, {true.sum():.0f} of them overlays")
    print(
        json.dumps(
            dict(zip(WEIGHTS, fitted(np.array(cues, float), true, counts).round(2).tolist(), strict=True)), indent=4
        )
    )


if __name__ == "__main__":
    main()
