"""Text area and watermark of every clip, from the text boxes of its first, middle and last frame."""

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import accumulate, chain
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from curation.clips.clean_range import clean_range
from curation.clips.mask import draw_mask, stored_mask
from curation.errors import CannotScore
from curation.scorers.frames import clean_box, picture_box
from curation.scorers.text.fast_text import FastTextArea
from curation.scorers.text.text_area import Polygon, union_mask
from curation.scorers.text.text_look import TextLook
from curation.scorers.text.watermark import watermark_columns
from curation.scoring.batching import Batches

_FRAMES_PER_CLIP = 3
Images = Sequence[NDArray[np.uint8]]


class TextDetector(Protocol):
    """What finds text: see `curation.scorers.text.text_area`."""

    name: str

    def detect(self, frames: Sequence[NDArray[np.uint8]]) -> list[list[Polygon]]:
        """Text boxes of each frame. Raises CannotScore."""


@dataclass(frozen=True)
class _Found:
    """The text of a frame, and the name of what had the last word on it."""

    boxes: list[Polygon]
    by: str


class TextFinder:
    """Measures `text_area`, `text_area_cropped` and `watermark` with a detector."""

    def __init__(
        self, detector: TextDetector, *, batch: int = 12, look: TextLook | None = None, threads: int = 1
    ) -> None:
        """`batch`: frames per call of the detector; frames of several clips go together. `look`: spares the detector
        what it need not see, clip by clip. `threads`: batches under way at once, so that a GPU works on one while the
        CPU resizes the frames of another, or measures its boxes."""
        self._detector = detector
        self._look = look
        self._batches = Batches(batch, detector.name)
        self._threads = threads

    def columns(self, clips: Sequence[Images], rows: Sequence[Mapping[str, Any]]) -> list[dict[str, Any] | CannotScore]:
        """The columns of each clip, from its frames and its row; `text_area_cropped` only with a clean rectangle."""
        if self._threads == 1:
            return self._measure(clips, rows)
        size = max(1, self._batches.size // _FRAMES_PER_CLIP)

        def measure_from(start: int) -> list[dict[str, Any] | CannotScore]:
            return self._measure(clips[start : start + size], rows[start : start + size])

        with ThreadPoolExecutor(self._threads, "text") as threads:
            return list(chain.from_iterable(threads.map(measure_from, range(0, len(clips), size))))

    def _measure(
        self, clips: Sequence[Images], rows: Sequence[Mapping[str, Any]]
    ) -> list[dict[str, Any] | CannotScore]:
        if self._look or isinstance(self._detector, FastTextArea):  # they compare the frames of one clip
            texts = [answers_by_clip(self._find, [frames])[0] for frames in clips]
        else:
            texts = answers_by_clip(self._find, clips)
        return [
            found if isinstance(found, CannotScore) else _columns(frames, row, found)
            for frames, row, found in zip(clips, rows, texts, strict=True)
        ]

    def _find(self, frames: Sequence[NDArray[np.uint8]]) -> list[_Found]:
        """Raises CannotScore."""
        if self._look is None:
            return [_Found(boxes, self._detector.name) for boxes in self._batches.map(self._detector.detect, frames)]
        views = self._look.views(frames)
        asked = list({id(view): view for view in views if view}.values())
        boxes = self._batches.map(self._detector.detect, [view.picture for view in asked])
        seen = {id(view): view.on_frame(found) for view, found in zip(asked, boxes, strict=True)}
        return [_Found(seen[id(view)], self._detector.name) if view else _Found([], self._look.name) for view in views]


def answers_by_clip[Answer](
    model: Callable[[Images], Sequence[Answer]], clips: Sequence[Images]
) -> list[Sequence[Answer] | CannotScore]:
    """A model's answers for the frames of each clip, or why there are none. Clips share a call where they can."""
    frames = [frame for clip in clips for frame in clip]
    try:
        answers = model(frames) if frames else []
    except CannotScore as error:
        if len(clips) == 1:
            return [error]
        return [answers_by_clip(model, [clip])[0] for clip in clips]  # to find out which one it cannot take
    no_frames = CannotScore("no_frames", "no frame was decoded")
    ends = accumulate(map(len, clips))
    return [answers[end - len(clip) : end] if len(clip) else no_frames for clip, end in zip(clips, ends, strict=True)]


def _columns(frames: Images, row: Mapping[str, Any], found: Sequence[_Found]) -> dict[str, Any]:
    boxes = [each.boxes for each in found]
    masks = [union_mask(each, *frame.shape[:2]) for each, frame in zip(boxes, frames, strict=True)]
    columns = watermark_columns(frames, boxes)
    columns["text_area"] = [np.count_nonzero(mask) / mask.size for mask in masks]
    columns["text_area_by"] = [each.by for each in found]
    if (box := clean_box(row, *masks[0].shape)) and box.area:
        columns["text_area_cropped"] = _in_clean_range(
            row, [np.count_nonzero(box.of(mask)) / box.area for mask in masks]
        )
    if (box := picture_box(row, *masks[0].shape)) and box.area:
        times_s = np.linspace(0, row["duration_s"] * (1 - 1 / row["frames"]), len(masks))
        covered = draw_mask(stored_mask(row), times_s, masks[0].shape[::-1])
        left = [np.count_nonzero(box.of(text)[~box.of(mask)]) for text, mask in zip(masks, covered, strict=True)]
        columns["text_area_masked"] = _in_clean_range(row, [pixels / box.area for pixels in left])
    return columns


def _in_clean_range(row: Mapping[str, Any], areas: list[float]) -> list[float]:
    """Give the frames that are trimmed off the least text of any, so that they do not count against the clip."""
    trim = clean_range(row)
    if trim is None:
        return areas
    numbers = np.linspace(0, row["frames"] - 1, len(areas))
    return [
        area if trim.start <= number < trim.end else min(areas) for area, number in zip(areas, numbers, strict=True)
    ]
