"""The text stage: text area and watermark of every clip, from the text boxes of its first, middle and last frame."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from curation.dataset.segment import FinishedClip
from curation.scorers.evidence import clean_box
from curation.scorers.text.fast_text import FastTextArea
from curation.scorers.text.text_area import Polygon, union_mask
from curation.scorers.text.text_look import TextLook
from curation.scorers.text.watermark import watermark_columns
from curation.scoring.batching import Batches
from curation.scoring.stages import per_clip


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


class TextStage:
    """Fills `text_area`, `text_area_by` and `watermark` in."""

    def __init__(self, detector: TextDetector, *, batch: int = 12, look: TextLook | None = None) -> None:
        """`batch`: frames per call of the detector; frames of several clips go together. `look`: spares the detector
        what it need not see, clip by clip."""
        self._detector = detector
        self._look = look
        self._batches = Batches(batch, detector.name)
        self.models = {"text_area": detector.name, "watermark": detector.name}

    def apply(self, clips: Sequence[FinishedClip]) -> None:
        """Fill in the columns of every clip."""
        for clip, found in zip(clips, self._found(clips), strict=True):
            self._write(clip, found)

    def _found(self, clips: Sequence[FinishedClip]) -> list[list[_Found] | str]:
        """Per clip, the text of each frame, or the reason why there is none."""
        if self._look or isinstance(self._detector, FastTextArea):  # they compare the frames of one clip
            return [per_clip(self._find, [clip])[0] for clip in clips]
        return [found for _, found in sorted(per_clip(self._find, clips).items())]

    def _write(self, clip: FinishedClip, found: list[_Found] | str) -> None:
        row, frames = clip.row, clip.frames
        row |= {f"{column}_model": model for column, model in self.models.items()}
        if isinstance(found, str):
            row |= {f"{column}_error": found for column in self.models}
            return
        boxes = [each.boxes for each in found]
        masks = [union_mask(each, *frame.shape[:2]) for each, frame in zip(boxes, frames, strict=True)]
        row["text_area"] = [np.count_nonzero(mask) / mask.size for mask in masks]
        row["text_area_by"] = [each.by for each in found]
        row |= watermark_columns(frames, boxes)
        if (box := clean_box(row, *masks[0].shape)) and box.area:
            row["text_area_cropped"] = [np.count_nonzero(box.of(mask)) / box.area for mask in masks]

    def _find(self, frames: Sequence[NDArray[np.uint8]]) -> list[_Found]:
        """Raises CannotScore."""
        if self._look is None:
            return [_Found(boxes, self._detector.name) for boxes in self._batches.map(self._detector.detect, frames)]
        views = self._look.views(frames)
        asked = list({id(view): view for view in views if view}.values())
        boxes = self._batches.map(self._detector.detect, [view.picture for view in asked])
        seen = {id(view): view.on_frame(found) for view, found in zip(asked, boxes, strict=True)}
        return [_Found(seen[id(view)], self._detector.name) if view else _Found([], self._look.name) for view in views]
