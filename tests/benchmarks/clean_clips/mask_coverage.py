"""How much of the labelled overlays the masks cover, in the clips that `overlays: mask` rescues.

    python -m tests.benchmarks.clean_clips.mask_coverage DATASET [--sheet FILE.png]

DATASET is a finished job on videos of clean_videos.json; it is not changed. A clip is rescued if `clean` drops it, and
keeps it with `overlays: mask`. Masks and labels are compared in five frames a second of the delivered clip.

A label is a box around all that an overlay covers during the clip, or during a stated time. So captions that pause, or
get shorter, count as uncovered where nothing is to be covered. `all frames` compares the unions over the clip instead,
which is also the mask that other trainers get. The intervals resample videos.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from pathlib import Path

import cv2
import numpy as np

import clipmill
from curation.clips.mask import Mask, MaskBox, draw_mask
from curation.rules import presets
from tests.benchmarks.clean_clips import clean_labels
from tests.benchmarks.clean_clips.clean_labels import Delivered, Labels
from tests.benchmarks.harness import file_hash, new_parser, print_table, read_list, with_interval

_RATE_FPS = 5
_SIZE = (200, 200)
_ENOUGH = 0.95
_CELL = (240, 180)
_PINK = np.array([255, 40, 190])


def as_delivered(clip: clipmill.Clip) -> Delivered:
    delivery, start_s = clip.delivery, clip.start_s
    left, top, width, height = delivery.box
    box = 100 * np.divide((left, top, left + width, top + height), (clip.stored["width"], clip.stored["height"]) * 2)
    return Delivered(start_s, start_s + delivery.duration_s, delivery.rate_fps, box.tolist())


def labelled_mask(clip: Delivered, video: Labels) -> Mask:
    """The labelled overlays in the delivered frame and time."""
    corner, size = np.array(clip.box[:2]), np.subtract(clip.box[2:], clip.box[:2])
    boxes = []
    for label in clean_labels.labels_of(clip, video):
        for box in (*label.get("logo", ()), *label.get("subtitles", ())):
            sides = np.clip((np.reshape(box[:4], (2, 2)) - corner) / size, 0, 1).ravel()
            boxes.append(MaskBox(*sides, *np.subtract(box[4:] or label["span_s"], clip.start_s)))
    return tuple(boxes)


def other_flaws(clip: clipmill.Clip, video: Labels) -> set[str]:
    return clean_labels.flaws(as_delivered(clip), video) - {"logo", "subtitles"}


def tally(clip: clipmill.Clip, video: Labels) -> dict[str, tuple[float, float]]:
    """For each measure, the count and the total of one clip."""
    delivered, times_s = as_delivered(clip), np.arange(0, clip.delivery.duration_s, 1 / _RATE_FPS)
    mask, truth = (draw_mask(each, times_s, _SIZE) for each in (clip.delivery.mask, labelled_mask(delivered, video)))
    covered, labelled = (mask & truth).sum(), truth.sum()
    return {
        "labelled pixels under the mask, frame by frame": (covered / _RATE_FPS, labelled / _RATE_FPS),
        "the same, all frames": ((mask.any(0) & truth.any(0)).sum(), truth.any(0).sum()),
        f"clips with {_ENOUGH:.0%} of them covered": (bool(labelled) and covered >= _ENOUGH * labelled, bool(labelled)),
        "image under the mask": (mask.mean(), 1),
        "clips without a labelled overlay": (not labelled, 1),
        "clips with another flaw": (bool(other_flaws(clip, video)), 1),
    }


def strip(clip: clipmill.Clip, video: Labels) -> np.ndarray:
    """Four frames with the mask in pink, and the labels as green outlines."""
    frames = clip.frames(fps=_RATE_FPS, short_side=_CELL[1])
    numbers = np.linspace(0, len(frames) - 1, 4).astype(int)
    masks = (clip.delivery.mask, labelled_mask(as_delivered(clip), video))
    times_s, cells = np.minimum(numbers / _RATE_FPS, clip.delivery.duration_s - 1 / clip.delivery.rate_fps), []
    for number, mask, truth in zip(numbers, *(draw_mask(each, times_s, _CELL) for each in masks), strict=True):
        cell = cv2.resize(frames[number], _CELL, interpolation=cv2.INTER_AREA)
        cell[mask] = (2 * cell[mask].astype(int) + _PINK) // 3
        outlines, _ = cv2.findContours(truth.astype(np.uint8), cv2.RETR_LIST, cv2.CHAIN_APPROX_SIMPLE)
        cells.append(cv2.drawContours(cell, outlines, -1, (0, 255, 0)))
    return np.hstack(cells)


def report(rescued: Sequence[clipmill.Clip], videos: dict[str, Labels]) -> None:
    sums: dict[str, dict[str, np.ndarray]] = defaultdict(lambda: defaultdict(lambda: np.zeros(2)))
    for clip in rescued:
        for name, counts in tally(clip, videos[clip.source_uri]).items():
            sums[name][clip.source_uri] += counts
    rows = ((name, with_interval(*np.array([*by_video.values()]).T, digits=3)) for name, by_video in sums.items())
    print_table(["measure", "fraction"], rows)
    flaws = Counter(flaw for clip in rescued for flaw in other_flaws(clip, videos[clip.source_uri]))
    print("other flaws:", ", ".join(f"{flaw} {clips}" for flaw, clips in flaws.most_common()) or "none")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("dataset", metavar="DATASET")
    parser.add_argument("--sheet", type=Path, help="write the frames of the rescued clips here")
    options = parser.parse_args()
    clips, listed = clipmill.open(options.dataset), {video["sha256"]: video for video in read_list("clean_videos")}
    paths = set(clips.to_arrow(["source_uri"])["source_uri"].to_pylist())
    videos = {path: video for path in paths if (video := listed.get(file_hash(Path(path))))}

    def labelled(overlays: str) -> list[clipmill.Clip]:
        rules = presets.read("clean") | {"overlays": overlays}
        known = (clip for clip in clips.filter(rules) if clip.source_uri in videos)
        return [clip for clip in known if "unlabelled" not in other_flaws(clip, videos[clip.source_uri])]

    clean = {clip.clip_id for clip in labelled("drop")}
    rescued = [clip for clip in labelled("mask") if clip.clip_id not in clean]
    sources = len({clip.source_uri for clip in rescued})
    print(
        f"{len(videos)} videos: clean keeps {len(clean)} clips, and masks rescue {len(rescued)} from {sources} videos"
    )
    report(rescued, videos)
    if options.sheet and rescued:
        sheet = np.vstack([strip(clip, videos[clip.source_uri]) for clip in rescued])
        cv2.imwrite(str(options.sheet), sheet[..., ::-1])


if __name__ == "__main__":
    main()
