"""Measures how well overlays are found, and fits the weights of curation/scorers/overlays/_regions.py.

    python -m tests.benchmarks.scores.overlay_regions TUNING TRAINING

TUNING holds the tuning videos of clean_videos.json, and TRAINING the videos of the network's videos.json. Of these, the
ones marked `speed` or `held_out` count, which the network was not trained on. Run it after training the network.
"""

import json
import math
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from curation.scorers.overlays._planes import most_different, shared_edges
from curation.scorers.overlays._regions import WEIGHTS, Region
from curation.scorers.overlays._repair import CERTAIN
from curation.scorers.overlays._searched import _EVEN
from curation.scorers.overlays.bars import Rect, evenly, inside_bars
from curation.scorers.overlays.overlays import OverlaySearch
from tests.benchmarks.clean_clips import clean_labels
from tests.benchmarks.harness import file_hash, new_parser
from tests.networks.overlays.footage import FPS, VIDEOS, decoded

_PULL, _USUAL_PULL = {"bias": 0.01}, 0.6  # of a weight towards 0
# The other cues decide too few regions to be fitted. Their weights were chosen on the tuning part of `clean`.
_FITTED = ("bias", "peak", "text", "lasting_text", "centred_line")
_CAUTION = 0.6  # added to the bias: an overlay that is left does more harm than a needless crop
_UNBOXED = {"graphics", "still"}  # defects of clips whose text has no boxes
_CLIPS = 5  # of a video


def unseen_clips(tuning: Path, training: Path) -> Iterator[tuple[Path, list[clean_labels.Labels]]]:
    """By video, with the boxes of the tuning part's labels."""
    listed = {video["sha256"]: video for video in json.loads(VIDEOS.read_text())}
    for name, video in clean_labels.find_videos(tuning, "tuning").items():
        if video.get("speed") and video["sha256"] not in listed:
            yield Path(name), [clip for clip in video["clips"][:_CLIPS] if _UNBOXED.isdisjoint(clip.get("defects", ()))]
    for path in sorted(path for path in training.rglob("*") if path.is_file()):
        video = listed.get(file_hash(path), {})
        shots = [shot for shot in video["shots"] if "kind" not in shot] if video.get("held_out") else []
        yield path, [shot | {"logo": shot.get("marks", []) + shot.get("text", [])} for shot in shots]


def labelled_regions(
    search: OverlaySearch, path: Path, clips: list[clean_labels.Labels]
) -> Iterator[tuple[Region, bool]]:
    """Each with whether it is a labelled overlay."""
    frames = decoded(path, max(clip["span_s"][1] for clip in clips))
    different = most_different(evenly(frames, 48))
    shared, of_source = shared_edges(different), inside_bars(different)
    scale = np.tile(frames.shape[:0:-1], 2) / 100
    for clip in clips:
        first, stop = (math.ceil(time_s * FPS) for time_s in clip["span_s"])
        shown = evenly(frames[first:stop], _EVEN)
        if len(shown) < 2:
            continue
        true = [Rect(*(scale * box[:4]).round()) for name in ("logo", "subtitles") for box in clip.get(name, ())]
        unknown = [Rect(*(scale * box).round()) for box in clip.get("unknown", ())]
        labelled = Rect(*(scale * clip.get("inside_bars", clean_labels.WHOLE)).round())
        picture = inside_bars(shown, of_source)
        _, regions = search.look(shown, shared, picture, range(len(shown)))
        for region in regions:
            if not _meets(region.box, [labelled]):  # text on the bars has no labels
                continue
            if (is_true := _meets(region.box, true)) or not _meets(region.box, unknown):
                yield region, is_true


def _meets(box: Rect, others: list[Rect]) -> bool:
    return any(box.within(other).area > 0.3 * min(box.area, other.area) for other in others)


def fitted(cues: np.ndarray, true: np.ndarray, counts: np.ndarray) -> np.ndarray:
    """Weighted logistic regression, by Newton's method."""
    pull, found = np.array([_PULL.get(name, _USUAL_PULL) for name in WEIGHTS]), np.zeros(len(WEIGHTS))
    fixed = np.array([name not in _FITTED for name in WEIGHTS])
    found[fixed] = [WEIGHTS[name] for name in WEIGHTS if name not in _FITTED]
    for _ in range(25):
        predicted = 1 / (1 + np.exp(-cues @ found))
        curvature = (cues.T * counts * predicted * (1 - predicted)) @ cues + np.diag(pull)
        slope = cues.T @ (counts * (predicted - true)) + pull * found
        found[~fixed] -= np.linalg.solve(curvature[np.ix_(~fixed, ~fixed)], slope[~fixed])
    return found


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("tuning", type=Path)
    parser.add_argument("training", type=Path)
    options, search = parser.parse_args(), OverlaySearch()
    regions, groups = [], []
    for path, clips in unseen_clips(options.tuning, options.training):
        for region, is_true in labelled_regions(search, path, clips) if clips else ():
            regions.append(region)
            groups.append((path, is_true))
    sizes = Counter(groups)  # a video with many clips must not decide alone
    true, counts = np.array([(group[1], sizes[group] ** -0.5) for group in groups]).T
    certain = np.array([region.probability >= CERTAIN for region in regions])
    print(f"{true.sum():.0f} regions are overlays, {true[certain].sum():.0f} of them certain ones")
    print(f"{(1 - true).sum():.0f} regions are none, {(1 - true[certain]).sum():.0f} of them taken for certain")
    cues = np.array([[region.cues.get(name, 0) for name in WEIGHTS] for region in regions], float)
    weights = dict(zip(WEIGHTS, fitted(cues, true, counts).tolist(), strict=True))
    weights["bias"] += _CAUTION
    print(json.dumps({name: round(weight, 2) for name, weight in weights.items()}, indent=4))


if __name__ == "__main__":
    main()
