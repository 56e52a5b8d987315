"""The real footage that the networks learn from, and its labels.

videos.json lists videos by `source`, `licence` and `sha256`. Each of their `shots` has a `span_s` and, where they
apply:

- `marks`: boxes of what lies over the scene all the time.
- `text`: boxes within which text comes and goes. PP-OCR says where it is in a frame.
- `unknown`: boxes that teach nothing.
- `kind`: one of the network's `KINDS`.

Animated videos also have `faces`: for the whole frame at a `time_s`, the boxes that are `sure` and `unsure`.

Videos that are `held_out` are not trained on; tests/benchmarks/scores/overlay_regions.py measures on them.

Boxes are left, top, right and bottom in percent. All are model-labelled from contact sheets.
"""

import hashlib
import json
import pickle
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import cv2
import numpy as np

from curation.scorers.overlays._planes import most_different
from curation.scorers.overlays.bars import Luma, Rect, evenly, inside_bars
from curation.scorers.text.fast_text import FastTextArea
from curation.video import views
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.networks.videos import LISTS, Video, find_files, may_train_on

VIDEOS = LISTS["overlays"]
FPS = 2
_LABELLED_FRAMES = 3
_OTHER_FRAMES = 7


@dataclass(frozen=True)
class FrameLabels:
    """Boxes in pixels of the image inside the bars."""

    overlays: list[Rect]
    unknown: list[Rect]


@dataclass(frozen=True)
class Shot:
    """Frames inside the bars, with labels for some by their numbers. `others` are from all over its video."""

    frames: Luma
    others: Luma
    labels: dict[int, FrameLabels]
    kind: str | None
    is_clean: bool


class Labeller:
    """Turns a video's entry in videos.json into shots."""

    def __init__(self) -> None:
        self._text = FastTextArea(canvas_px=512 * 288, large=1)

    def shots(self, frames: Luma, video: dict[str, Any]) -> Iterator[Shot]:
        """`frames`: from the video's start, at `FPS`."""
        others = evenly(most_different(frames), _OTHER_FRAMES)
        for shot in video["shots"]:
            first, stop = (round(time_s * FPS) for time_s in shot["span_s"])
            shown = frames[first:stop]
            picture = inside_bars(shown)
            numbers = np.unique((np.arange(_LABELLED_FRAMES) + 0.5) * len(shown) // _LABELLED_FRAMES).astype(int)
            labels = {number: self._labels(shown[number], picture, shot) for number in numbers.tolist()}
            is_clean = shot.keys() == {"span_s"}
            yield Shot(picture.of(shown).copy(), picture.of(others).copy(), labels, shot.get("kind"), is_clean)

    def _labels(self, frame: Luma, picture: Rect, shot: dict[str, Any]) -> FrameLabels:
        scale = np.tile(frame.shape[::-1], 2) / 100
        marks, regions, unknown = (
            [_box(scale * box) for box in shot.get(name, ())] for name in ("marks", "text", "unknown")
        )
        image = cv2.cvtColor(frame, cv2.COLOR_GRAY2RGB)
        lines = [_box([*each.min(axis=0), *each.max(axis=0)]) for each in self._text.boxes(image)] if regions else []
        marks += [line for line in lines if any(2 * line.within(region).area > line.area for region in regions)]
        groups = marks, regions + unknown
        return FrameLabels(*([box.moved(-picture.left, -picture.top) for box in boxes] for boxes in groups))


def training_videos() -> list[Video]:
    """Those of the list that the networks learn from."""
    return [video for video in json.loads(VIDEOS.read_text()) if may_train_on(video) and not video.get("held_out")]


def read_shots(folder: Path, cache: Path) -> Iterator[list[Shot]]:
    """The shots of each of the `training_videos` in a folder, whatever it is called there. They are kept in `cache`."""
    labeller = Labeller()
    cache.mkdir(parents=True, exist_ok=True)
    for path, video in find_files(training_videos(), folder).items():
        key = json.dumps([video["sha256"], video["shots"]])
        kept = cache / f"{hashlib.sha256(key.encode()).hexdigest()[:16]}.pickle"
        if not kept.exists():
            frames = decoded(path, max(shot["span_s"][1] for shot in video["shots"]))
            kept.with_suffix(".part").write_bytes(pickle.dumps(list(labeller.shots(frames, video))))
            kept.with_suffix(".part").replace(kept)
        yield pickle.loads(kept.read_bytes())


def decoded(path: Path, until_s: float) -> Luma:
    """The frames that scorers get, from the video's start."""
    info = probe(path)
    frames = FilmFrames(info)
    grid = frames.grid_numbers(FPS)[: round(FPS * max(until_s, 16)) + 1]  # later frames show what the shots share
    return np.stack([views.luma(frame, info, views.detail_size(info)) for _, frame in frames.exact(grid)])


def _box(edges: Any) -> Rect:
    return Rect(*(round(float(edge)) for edge in edges))
