"""The labels of clean_videos.json, and what they say of any clip, crop and frame rate.

A video has its `transitions_s` (start and end; equal for a hard cut) and its `clips`, model-labelled from contact
sheets. A clip has a `span_s` and, where they apply: boxes of `logo` and `subtitles` (any overlaid text), the image
`inside_bars`, its `true_fps`, and `defects` that nothing repairs. Boxes are left, top, right and bottom in percent.
Text in the scene and animated films are no defects; title cards, screens and composites are `graphics`.
"""

import hashlib
import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from curation.scorers.overlays.bars import Box
from curation.scorers.overlays.overlays import largest_rectangle

Labels = dict[str, Any]
WHOLE = (0, 0, 100, 100)
_BOX_ERROR = 1.0  # percent: how exactly boxes were read off the sheets
_RATE_ERROR = 1.07  # 24 and 25 fps look the same there
_INVISIBLE = 0.1  # of a gradual transition, at either end


@dataclass(frozen=True)
class Delivered:
    """A clip as a trainer gets it."""

    video: str
    start_s: float
    end_s: float
    rate_fps: float
    box: tuple[float, float, float, float] = WHOLE


def find_videos(folder: Path, part: str) -> dict[str, Labels]:
    """The labels of a part's videos by their paths. Files are recognized by their hashes."""
    listed = Path(__file__).with_name("clean_videos.json")
    wanted = {video["sha256"]: video for video in json.loads(listed.read_text()) if video["part"] == part}
    found = {}
    for path in sorted(path for path in folder.absolute().rglob("*") if path.is_file()):
        if video := wanted.pop(hashlib.sha256(path.read_bytes()).hexdigest(), None):
            found[str(path)] = video
    if not found:
        raise SystemExit(f"{folder} has no video of the {part} part; their addresses are in {listed}")
    if wanted:
        print(f"{len(wanted)} videos of the {part} part are missing")
    return found


def overlap_s(clip: Delivered, label: Labels) -> float:
    """The time that they have in common."""
    return float(max(0, min(clip.end_s, label["span_s"][1]) - max(clip.start_s, label["span_s"][0])))


def defects(clip: Delivered, video: Labels) -> set[str]:
    """What is wrong with the delivered pixels. A clip that is mostly `unlabelled` does not count as clean."""
    found = {"cut"} if _has_cut(video, clip.start_s, clip.end_s) else set()
    labels = [label for label in video["clips"] if overlap_s(clip, label) > 0.1]
    if sum(overlap_s(clip, label) for label in labels) < (clip.end_s - clip.start_s) / 2:
        found.add("unlabelled")
    left, top, right, bottom = clip.box
    for label in labels:
        found.update(label.get("defects", ()))
        for kind in ("logo", "subtitles"):
            for x0, y0, x1, y1 in label.get(kind, ()):
                if min(right - x0, x1 - left, bottom - y0, y1 - top) > _BOX_ERROR:
                    found.add(kind)
        x0, y0, x1, y1 = label.get("inside_bars", WHOLE)
        if max(x0 - left, y0 - top, right - x1, bottom - y1) > _BOX_ERROR:
            found.add("bars")
        if clip.rate_fps > _RATE_ERROR * label.get("true_fps", clip.rate_fps):
            found.add("repeats")
    return found


def is_usable(label: Labels, video: Labels) -> bool:
    """Whether a labelled clip is clean, or would be after retiming and a crop that keeps 60 % of the image."""
    picture = Box(*label.get("inside_bars", WHOLE))
    overlays = [Box(*box) for kind in ("logo", "subtitles") for box in label.get(kind, ())]
    croppable = largest_rectangle(picture, overlays).area >= 0.6 * picture.area
    return croppable and not label.get("defects") and not _has_cut(video, *label["span_s"])


def _has_cut(video: Labels, start_s: float, end_s: float) -> bool:
    return any(
        min(last - start_s, end_s - first) > _INVISIBLE * (last - first) + 0.005
        for first, last in video["transitions_s"]
    )
