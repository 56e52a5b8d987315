"""Marks that recur in several videos, such as a channel's logo: learned from a few videos, and found in any other.

A mark keeps its place, so it is sought only there, and only in videos of the same shape.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import cv2
import numpy as np

from curation.scorers.overlays.agencies import Detail, Match, equalized, lasting_detail
from curation.scorers.overlays.bars import Luma, Rect

_SHIFT_PX = 4  # by which a mark may lie aside in another video
_SMALLEST_PX, _LARGEST = 12, 0.2  # a mark's sides, and its fraction of the frame
_LEAST, _BY_CHANCE = 0.18, 17.0  # a match has this correlation, and this much over the root of its area in pixels
_SAME_SCENE = 0.3  # correlation of whole frames
_MOST_MARKS = 100
_STEPS = 50  # a template is rounded to so many for a detail of 1, which keeps its file small


class Example(NamedTuple):
    """A video's `detail_of`, the boxes of its lasting overlays, and whether a person has drawn them."""

    detail: Detail
    boxes: Sequence[Rect]
    is_drawn: bool


class Template(NamedTuple):
    """A mark's detail, its box in frames of this height and width, and how many different scenes it is the mean of."""

    detail: Detail
    box: Rect
    shape: tuple[int, ...]
    scenes: int = 1

    @property
    def sides(self) -> list[float]:
        """The box in fractions of the frame."""
        return list(np.divide(self.box, self.shape[::-1] * 2).round(4).tolist())

    def image(self) -> Luma:
        """Return the mark as a person can recognize it."""
        smooth = cv2.GaussianBlur(self.detail, (0, 0), sigmaX=1.5, sigmaY=0.7)
        return np.asarray(128 + 127 * smooth / (np.abs(smooth).max() + 1), np.uint8)

    def find(self, detail: Detail) -> Match | None:
        """Return where a video's `detail_of` shows this mark, if it does."""
        if detail.shape != self.shape:
            return None
        near = self.box.grown(_SHIFT_PX, _SHIFT_PX).within(Rect(0, 0, *self.shape[::-1]))
        _, best, _, (x, y) = cv2.minMaxLoc(cv2.matchTemplate(near.of(detail), self.detail, cv2.TM_CCORR_NORMED))
        place = self.box.moved(near.left + x - self.box.left, near.top + y - self.box.top)
        return Match(best, place) if best >= max(_LEAST, _BY_CHANCE / self.box.area**0.5) else None


def detail_of(frames: Luma) -> Detail:
    """Return what marks are sought in, from a few frames of a video."""
    detail = equalized(lasting_detail(frames))
    return np.asarray(detail - detail.mean(axis=0), np.float32)  # the seams of side bars recur too


def learn_templates(examples: Sequence[Example]) -> list[Template]:
    """Return the overlays that different scenes have in common, and those that a person has drawn, each once."""
    templates: list[Template] = []
    for example in sorted(examples, key=lambda each: each.is_drawn):  # what the search has found is plainer
        for box in example.boxes:
            is_known = any(each.box.within(box).area and each.find(example.detail) for each in templates)
            if is_known or min(box.width, box.height) < _SMALLEST_PX or box.area > _LARGEST * example.detail.size:
                continue
            seed = Template(box.of(example.detail), box, example.detail.shape)
            showing = ((other.detail, match.box) for other in examples if (match := seed.find(other.detail)))
            patches = _of_different_scenes(showing)
            if len(patches) > 1 or (patches and example.is_drawn):
                templates.append(seed._replace(detail=np.rint(_STEPS * np.mean(patches, axis=0)), scenes=len(patches)))
    return templates[:_MOST_MARKS]


def _of_different_scenes(showing: Iterable[tuple[Detail, Rect]]) -> list[Detail]:
    """Return one box of each scene. A sign before a fixed camera recurs too, but with all that is around it."""
    scenes: list[Detail] = []
    patches = []
    for detail, box in showing:
        scene = detail.copy()
        box.of(scene)[:] = 0
        scene /= np.linalg.norm(scene) + 1
        if all(np.vdot(scene, other) < _SAME_SCENE for other in scenes):
            scenes.append(scene)
            patches.append(box.of(detail))
    return patches
