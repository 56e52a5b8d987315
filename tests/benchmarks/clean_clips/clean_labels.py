"""The labels of clean_videos.json, edited_videos.json and varied_videos.json, and what they say of a delivered clip.

A video has a `kind`, `transitions_s` (start and end; equal for a hard cut) and `clips`. Its labels begin at `from_s`
and end at `until_s`, if these are given, and say nothing of cuts in its `doubtful_s`. `speed` marks those from which
the benchmarks of speed and of exports take their videos, and `stock_mark` names an agency's watermark. A clip has a
`span_s` and, where they apply:

- `logo` and `subtitles`: boxes of marks and of text that were laid over the scene. A brief one adds its start and end.
- `inside_bars`: the box of the image.
- `faces` and `subject`: boxes that a crop must keep. Only clips with overlays need them.
- `true_fps`, if frames repeat in a regular pattern. In animation that is no flaw.
- `defects` that nothing repairs. Title cards, screens and composites are `graphics`; text in the scene is no defect.
- `turns`, if it lies on its side: so many quarter turns counter-clockwise make it upright.
- `camera`, where the move is clear.

In edited_videos.json, times are exact to the frame: `transition_kinds` names each transition, and a clip's `frames` are
its first and last clean one. Boxes are left, top, right and bottom in percent. All labels are model-labelled from
contact sheets. Nothing here calls the product.
"""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.benchmarks.harness import find_listed, read_list

Labels = dict[str, Any]
Box = Sequence[float]
KINDS = ("stock", "animation", "edited", "phone", "talking", "robots", "film", "drama", "advert", "game", "night")
WHOLE = (0, 0, 100, 100)
MAX_CLIPS = 4  # of one video, unless it is a film
MIN_CLIP_S = 2.0

_BOX_ERROR = 1.5  # percent: how exactly boxes were read off the sheets
_RATE_ERROR = 1.07  # 24 and 25 fps look the same there
_TIME_ERROR_S = 0.1
_ROUNDING_S = 0.005
_INVISIBLE = 0.1  # of a gradual transition, at either end, unless it is labelled to the frame
_END_S = 0.5  # of a clip
_USABLE_AREA = 0.6  # of the image, which a crop must be able to keep
_UNCROPPED_AREA = 0.95  # of the image: trimming the soft edge of a bar is no crop
_ENOUGH_OF_BEST = 0.7  # of the largest clean rectangle
_KEPT_OF = {"faces": 0.9, "subject": 0.75}  # of the box's area


@dataclass(frozen=True)
class Delivered:
    """A clip as a trainer gets it, in terms of its source video.

    `deleted` counts missing frames that were no repeats. `drift_s` is how far frames moved in time against each other.
    A clip is not `recognized` if its frames were not found in the source. `turns` is as in the labels.
    """

    start_s: float
    end_s: float
    rate_fps: float
    box: Box = WHOLE
    deleted: int = 0
    drift_s: float = 0.0
    recognized: bool = True
    turns: int = 0


def find_videos(
    folder: Path, part: str, split: str = "part", lists: Sequence[str] = ("clean_videos",)
) -> dict[str, Labels]:
    """The labels of a part's videos by their paths. Files are recognized by their hashes.

    The split `half` divides the tuning part again, into `tuning` and `test`, for the benchmarks of other scores.
    """
    wanted = [video for name in lists for video in read_list(name) if video.get(split) == part]
    return {str(path): video for path, video in find_listed(wanted, folder).items()}


def is_exact(video: Labels) -> bool:
    """Whether its transitions are labelled to the frame."""
    return "transition_kinds" in video


def labelled_s(video: Labels) -> tuple[float, float]:
    """When the labels of a video begin and end."""
    return video.get("from_s", 0.0), video.get("until_s", float("inf"))


def overlap_s(clip: Delivered, span_s: Sequence[float]) -> float:
    """The time that they have in common."""
    return max(0.0, min(clip.end_s, span_s[1]) - max(clip.start_s, span_s[0]))


def labels_of(clip: Delivered, video: Labels) -> list[Labels]:
    """The labelled clips that it shows."""
    return [label for label in video["clips"] if overlap_s(clip, label["span_s"]) > _TIME_ERROR_S]


def flaws(clip: Delivered, video: Labels) -> set[str]:
    """What the source had wrong and the clip still has. One that is mostly `unlabelled` does not count as clean."""
    found = {"cut"} if _transitions_in(video, clip.start_s, clip.end_s) else set()
    labels = labels_of(clip, video)
    if sum(overlap_s(clip, label["span_s"]) for label in labels) < (clip.end_s - clip.start_s) / 2:
        found.add("unlabelled")
    left, top, right, bottom = clip.box
    for label in labels:
        found.update(label.get("defects", ()))
        if clip.turns != label.get("turns", 0):
            found.add("on its side")
        for name in ("logo", "subtitles"):
            if any(_shows(clip.box, box) for box in _during(clip, label.get(name, ()))):
                found.add(name)
        x0, y0, x1, y1 = label.get("inside_bars", WHOLE)
        if max(x0 - left, y0 - top, right - x1, bottom - y1) > _BOX_ERROR:
            found.add("bars")
        if video["kind"] != "animation" and clip.rate_fps > _RATE_ERROR * label.get("true_fps", clip.rate_fps):
            found.add("repeats")
    return found


def has_flawed_end(clip: Delivered, video: Labels) -> bool:
    """Whether it begins or ends inside a transition, or with a few frames of another shot."""
    shown = _transitions_in(video, clip.start_s, clip.end_s)
    return any(first < clip.start_s + _END_S or last > clip.end_s - _END_S for first, last in shown)


def harms(clip: Delivered, video: Labels) -> set[str]:
    """What the source had right and the clip has wrong."""
    found = set() if clip.recognized else {"unrecognized"}
    if clip.deleted:
        found.add("deleted frames")
    if clip.drift_s > _TIME_ERROR_S:
        found.add("retimed")
    for label in labels_of(clip, video):
        image = label.get("inside_bars", WHOLE)
        kept = _area(_common(clip.box, image))
        if overlays := _overlays(clip, label):
            needed = _ENOUGH_OF_BEST * _largest_clean_area(label, overlays)
        else:
            needed = _UNCROPPED_AREA * _area(image)
        if kept < needed:
            found.add("needless crop")
        found.update(f"crop through {name}" for name in _cut_off(clip.box, label))
    return found


def has_overlays(clip: Delivered, video: Labels) -> bool:
    """Whether anything lies over the image of its source."""
    return any(_overlays(clip, label) for label in labels_of(clip, video))


def is_usable(label: Labels, video: Labels) -> bool:
    """Whether all of a labelled clip is clean, or would be after a crop that keeps faces, subject and 60 % of it."""
    start_s, end_s = label["span_s"]
    return end_s - start_s >= MIN_CLIP_S - _ROUNDING_S and _is_clean(label, video, start_s, end_s)


def usable_span(label: Labels, video: Labels) -> Sequence[float] | None:
    """The longest part of a labelled clip that is usable in that way, if it lasts `MIN_CLIP_S`."""
    start_s, end_s = label["span_s"]
    brief = [box[4:] for name in ("logo", "subtitles") for box in label.get(name, ())]
    times = {time_s for span in (*brief, *video["transitions_s"]) for time_s in span if start_s < time_s < end_s}
    spans = itertools.combinations(sorted({start_s, end_s, *times}), 2)
    long = (span for span in spans if span[1] - span[0] >= MIN_CLIP_S - _ROUNDING_S)
    clean = (span for span in long if _is_clean(label, video, *span))
    return max(clean, key=lambda span: span[1] - span[0], default=None)


def _is_clean(label: Labels, video: Labels, start_s: float, end_s: float) -> bool:
    if label.get("defects") or _transitions_in(video, start_s, end_s):
        return False
    overlays = _overlays(Delivered(start_s, end_s, 0), label)
    return _largest_clean_area(label, overlays) >= _USABLE_AREA * _area(label.get("inside_bars", WHOLE))


def cut_errors(found_s: Sequence[Sequence[float]], video: Labels) -> tuple[int, int, int]:
    """The numbers of labelled transitions, of those that were missed, and of false ones."""

    def meets(span: Sequence[float], others: Sequence[Sequence[float]]) -> bool:
        return any(max(span[0], first) - min(span[1], last) <= _TIME_ERROR_S for first, last in others)

    true = video["transitions_s"]
    from_s, until_s = labelled_s(video)
    allowed = [*true, *video.get("doubtful_s", ()), (until_s, float("inf")), *([(0, from_s)] if from_s else [])]
    return len(true), sum(not meets(span, found_s) for span in true), sum(not meets(span, allowed) for span in found_s)


def _overlays(clip: Delivered, label: Labels) -> list[Box]:
    boxes = _during(clip, [*label.get("logo", ()), *label.get("subtitles", ())])
    return [box for box in boxes if _shows(label.get("inside_bars", WHOLE), box)]


def _during(clip: Delivered, boxes: Sequence[Box]) -> list[Box]:
    return [box[:4] for box in boxes if len(box) == 4 or overlap_s(clip, box[4:]) > _TIME_ERROR_S]


def _largest_clean_area(label: Labels, overlays: Sequence[Box]) -> float:
    """Tries every rectangle whose sides touch the image's or an overlay's. 0 if none keeps faces and subject."""
    image = label.get("inside_bars", WHOLE)
    lefts, tops = ({image[k], *(box[k + 2] for box in overlays)} for k in (0, 1))
    rights, bottoms = ({image[k], *(box[k - 2] for box in overlays)} for k in (2, 3))
    crops = (_common(crop, image) for crop in itertools.product(lefts, tops, rights, bottoms))
    clean = (crop for crop in crops if not any(_area(_common(crop, box)) for box in overlays))
    return max((_area(crop) for crop in clean if not _cut_off(crop, label)), default=0.0)


def _cut_off(crop: Box, label: Labels) -> set[str]:
    image = label.get("inside_bars", WHOLE)
    return {
        name
        for name, fraction in _KEPT_OF.items()
        for box in (_common(box, image) for box in label.get(name, ()))
        if _area(_common(crop, box)) < fraction * _area(box)
    }


def _shows(crop: Box, box: Box) -> bool:
    return min(crop[2] - box[0], box[2] - crop[0], crop[3] - box[1], box[3] - crop[1]) > _BOX_ERROR


def _common(a: Box, b: Box) -> Box:
    return max(a[0], b[0]), max(a[1], b[1]), min(a[2], b[2]), min(a[3], b[3])


def _area(box: Box) -> float:
    return max(0, box[2] - box[0]) * max(0, box[3] - box[1])


def _transitions_in(video: Labels, start_s: float, end_s: float) -> list[Sequence[float]]:
    invisible = 0 if is_exact(video) else _INVISIBLE
    return [
        (first, last)
        for first, last in video["transitions_s"]
        if min(last - start_s, end_s - first) > invisible * (last - first) + _ROUNDING_S
    ]
