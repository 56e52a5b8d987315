"""Compares weights of the overlay network on labelled boxes, without PP-OCR and the rules that follow the network.

    python -m tests.benchmarks.scores.overlay_networks FOLDER curation/scorers/overlays/network.npz WORK/overlays.npz

FOLDER holds tuning videos of clean_videos.json. Those of the network's training list do not count. Intervals are 95 %,
by video. One network may be bolder than another, so "at equal false clips" gives each the threshold at which a tenth
of the clips have a false patch. A clip with graphics is found if it gets any of the network's kinds.
"""

import json
import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

import cv2
import numpy as np
from rich.progress import track

from curation.scorers.overlays._network import KINDS, Network, Prediction
from curation.scorers.overlays._planes import Planes, most_different, shared_edges, size_for
from curation.scorers.overlays.bars import Rect, evenly
from tests.benchmarks.clean_clips.clean_labels import MAX_CLIPS, WHOLE, Labels, find_videos
from tests.benchmarks.harness import new_parser, print_table, with_interval
from tests.networks.overlays.footage import FPS, VIDEOS, decoded

Peaks = dict[str, list[float]]
"""Of one video and network: for each measure, the probabilities that it counts."""

_THRESHOLD = 0.7
_EQUAL_FALSE = 0.1
_FRAMES = 16  # of a clip
_PEAK_CELLS = 3
_BOX_ERROR, _TIME_ERROR_S = 3, 0.5  # of the labels; the former in percent
_MEASURES = (
    *("logos found", "subtitles found", "box area covered", "clips with a false patch"),
    *("frames of brief overlays found", "frames marked outside their time", "false inset", "false animated_still"),
    *("graphics found", "stills found"),
)


def video_peaks(frames: np.ndarray, video: Labels, networks: Sequence[Network]) -> list[Peaks]:
    """For each network. `frames`: as `decoded` gives them."""
    shared = shared_edges(most_different(evenly(frames, 48)))
    found: list[Peaks] = [defaultdict(list) for _ in networks]
    for clip in video["clips"][:MAX_CLIPS]:
        first, stop = (math.ceil(time_s * FPS) for time_s in clip["span_s"])
        numbers = evenly(np.arange(len(frames))[first:stop], _FRAMES)
        if len(numbers) < 2:
            continue
        picture = _scaled(clip.get("inside_bars", WHOLE), WHOLE, frames.shape[1:])
        size = size_for(picture.width, picture.height)
        resized = np.stack([cv2.resize(frame, size) for frame in picture.of(frames[numbers])])
        planes = Planes(resized, None if shared is None else cv2.resize(picture.of(shared), size))
        inputs = [planes.of_frame(number) for number in range(len(numbers))]
        for network, peaks in zip(networks, found, strict=True):
            for measure, values in _clip_peaks(network.predict(inputs), numbers / FPS, clip):
                peaks[measure] += list(values)
    return found


def _clip_peaks(seen: Prediction, times_s: np.ndarray, clip: Labels) -> Iterator[tuple[str, Sequence[float]]]:
    kinds = dict(zip(KINDS, seen.kinds.mean(axis=0).tolist(), strict=True))
    if defects := clip.get("defects"):  # the overlays of such a clip may have no boxes
        yield "graphics found", [max(kinds.values())] if "graphics" in defects else []
        yield "stills found", [kinds["animated_still"]] if "still" in defects else []
        return
    image, cells = clip.get("inside_bars", WHOLE), seen.overlay.shape[1:]
    labelled = [(name, box) for name in ("logo", "subtitles") for box in clip.get(name, ())]
    outside = seen.overlay.copy()
    for name, box in labelled:
        inside = _scaled(box[:4], image, cells).of(seen.overlay)
        _scaled(np.add(box[:4], np.multiply(_BOX_ERROR, (-1, -1, 1, 1))), image, cells).of(outside)[:] = 0
        start_s, end_s = box[4:] or (-math.inf, math.inf)
        during = (start_s <= times_s) & (times_s <= end_s)
        if not inside[during].size:  # in a bar, or between two frames
            continue
        yield "logos found" if name == "logo" else "subtitles found", [_peaks(inside[during]).max()]
        yield "box area covered", np.quantile(inside[during].max(axis=0), np.linspace(0.05, 0.95, 10))
        if box[4:] and len(labelled) == 1:  # another overlay could be in the same place at other times
            margin_s = np.minimum(times_s - start_s, end_s - times_s)
            yield "frames of brief overlays found", _peaks(inside)[margin_s > _TIME_ERROR_S]
            yield "frames marked outside their time", _peaks(inside)[margin_s < -_TIME_ERROR_S]
    yield "clips with a false patch", [_peaks(outside).max()]
    for kind in ("inset", "animated_still"):
        yield f"false {kind}", [kinds[kind]]


def _scaled(box: Sequence[float], image: Sequence[float], shape: Sequence[int]) -> Rect:
    """A box in percent of the frame, in the rows and columns of an array of this `shape` that shows `image`."""
    start, end = np.reshape(image, (2, 2))
    corners = ((np.reshape(box, (2, 2)) - start) / (end - start)).clip(0, 1) * shape[::-1]
    return Rect(*np.floor(corners[0]).astype(int).tolist(), *np.ceil(corners[1]).astype(int).tolist())


def _peaks(masks: np.ndarray) -> np.ndarray:
    """Of each frame."""
    return np.sort(masks.reshape(len(masks), -1))[:, -_PEAK_CELLS:].mean(axis=1)


def rows(by_network: Sequence[Sequence[Peaks]]) -> Iterator[list[str]]:
    """Of the table, from each network's peaks in every video."""
    for measure in _MEASURES:
        count = sum(len(peaks[measure]) for peaks in by_network[0])
        yield [measure, str(count), *(_fraction(videos, measure, _THRESHOLD) for videos in by_network)]
    false = [np.concatenate([peaks["clips with a false patch"] for peaks in videos]) for videos in by_network]
    thresholds = [float(np.quantile(each, 1 - _EQUAL_FALSE)) for each in false]
    for measure in _MEASURES[:2]:
        fractions = (_fraction(videos, measure, least) for videos, least in zip(by_network, thresholds, strict=True))
        yield [f"{measure} at equal false clips", "", *fractions]


def _fraction(videos: Sequence[Peaks], measure: str, threshold: float) -> str:
    above = [np.count_nonzero(np.greater(peaks[measure], threshold)) for peaks in videos]
    return with_interval(above, [len(peaks[measure]) for peaks in videos], 2)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("weights", type=Path, nargs="+")
    options = parser.parse_args()
    networks = [Network(file) for file in options.weights]
    trained = {video["sha256"] for video in json.loads(VIDEOS.read_text()) if not video.get("held_out")}
    found = find_videos(options.folder, "tuning")
    videos = {path: video for path, video in found.items() if video["sha256"] not in trained}
    if not videos:
        parser.error(f"{options.folder} has only videos that the network is trained on")
    by_video = []
    for path, video in track(videos.items(), "videos"):
        until_s = max((clip["span_s"][1] for clip in video["clips"][:MAX_CLIPS]), default=0)
        by_video.append(video_peaks(decoded(Path(path), until_s), video, networks))
    print_table(["", "of", *map(str, options.weights)], rows(list(zip(*by_video, strict=True))))


if __name__ == "__main__":
    main()
