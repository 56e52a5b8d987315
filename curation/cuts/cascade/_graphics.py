"""Thumbs without the graphics that stay while the image changes: banners, tickers, logos, plates and frames.

The networks were trained to ignore a change in a part of the frame, so they miss half of the cuts under a news banner.
A cut shows where the image is: its pixels jump, while those of the graphics stand still or move on as before.
"""

from dataclasses import dataclass

import cv2
import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from curation.cuts.cascade import verify
from curation.cuts.cascade.judge import Transition
from curation.cuts.pairs import HEIGHT, WIDTH, luma, plain_steps

_REACH = 2  # steps on each side that a step is compared with
_SUDDEN, _SUDDEN_LEVELS = 1.3, 1.5  # a sudden step exceeds this many times the largest of those, plus grey levels
_JUMP = 3  # grey levels by which a pixel's step exceeds its others at a cut
_RELATED = 0.6  # correlation across a step, above which it is a dropped frame or a change of light
_MIN_CUTS, _VOTES = 2, 0.4  # a pixel belongs to the image if it jumps at this fraction of at least so many cuts
_STEADY = 10  # grey levels by which coding may change a pixel of graphics
_REPLACED, _REPLACED_AREA = 24, 0.7  # grey levels that this fraction of the image spans, if it has several shots
_TICKER_PX = 4  # what moves in so thin a band is no image
_LINE = 0.5  # of the fullest row or column; lines with less of the image are left out
_FILLED = 0.7  # fraction of the remaining lines that the image fills
_MIN_AREA, _MAX_AREA = 0.3, 0.9  # fractions of the frame that an image under graphics takes
_ODDS = 0.3  # the part of a frame that changed most looks like a cut more easily than the whole
_STRAIGHT = 0.65  # fraction of a line along which the image ends


@dataclass(frozen=True)
class _Image:
    """The part of the frame that graphics leave: a mask (36, 64), and the rows and columns that it mostly fills."""

    mask: np.ndarray
    rows: np.ndarray
    columns: np.ndarray

    @property
    def is_under_graphics(self) -> bool:
        """Whether it ends along a row or a column, as at a banner or a frame. What moves in a scene rarely does."""
        profiles = self.mask[:, self.columns].mean(1), self.mask[self.rows].mean(0)
        straight = max(np.abs(each[2:] - each[:-2]).max() for each in profiles)
        return bool(self.mask.mean() < _MAX_AREA and straight >= _STRAIGHT)

    def of(self, thumbs: np.ndarray) -> np.ndarray:
        """Thumbs of these lines alone. A logo in them takes the colours of the nearest pixels of the image."""
        inner = cv2.erode(self.mask.astype(np.uint8), None)
        _, nearest = cv2.distanceTransformWithLabels(1 - inner, cv2.DIST_L2, 3, labelType=cv2.DIST_LABEL_PIXEL)
        light = np.flatnonzero(inner)[nearest - 1][np.ix_(self.rows, self.columns)]
        row, column = np.divmod(light, WIDTH)
        blue = HEIGHT * WIDTH + row // 2 * (WIDTH // 2) + column // 2
        red = blue + HEIGHT * WIDTH // 4
        half = (WIDTH // 2, HEIGHT // 2)
        planes = [
            [cv2.resize(each, size) for each in thumbs.take(pixels, 1)]
            for pixels, size in ((light, (WIDTH, HEIGHT)), (blue, half), (red, half))
        ]
        return np.hstack([np.reshape(each, (len(thumbs), -1)) for each in planes])


def without_graphics(thumbs: np.ndarray) -> np.ndarray:
    """Thumbs (N, THUMB_BYTES) without the graphics that stay at most of their cuts, or else in all of them."""
    if len(thumbs) < 2 * verify.SHOT_FRAMES:  # in so few, the background of a moving object stays as graphics do
        return thumbs
    spans = np.ptp(luma(thumbs), axis=0)
    band = np.ones((_TICKER_PX + 1, _TICKER_PX + 1), np.uint8)
    guesses = [cv2.morphologyEx((spans > _STEADY).astype(np.uint8), cv2.MORPH_OPEN, band, borderValue=0)]
    at_cuts = [image.mask for image in _images_at_cuts(thumbs).values()]
    if len(at_cuts) >= _MIN_CUTS:
        guesses.insert(0, np.mean(at_cuts, 0) > _VOTES)
    for image in map(_image, guesses):
        if image and image.is_under_graphics and (spans[image.mask] > _REPLACED).mean() >= _REPLACED_AREA:
            return image.of(thumbs)
    return thumbs


def covered_cuts(thumbs: np.ndarray) -> list[Transition]:
    """Candidates for hard cuts under graphics that come and go, weak ones too."""
    found = []
    for at, image in _images_at_cuts(thumbs).items():
        if image.is_under_graphics:
            first = max(0, at - verify.SHOT_FRAMES)
            around = image.of(thumbs[first : at + verify.SHOT_FRAMES])
            sure = verify.hard_cut(around, at - first)
            found.append(Transition("hard", at, at, _ODDS * sure / (_ODDS * sure + 1 - sure)))
    return found


def _images_at_cuts(thumbs: np.ndarray) -> dict[int, _Image]:
    """What is replaced at each sudden step that may be a cut, by the first frame after it."""
    if len(thumbs) < 2 * _REACH + 2:
        return {}
    steps = plain_steps(thumbs)
    others = np.delete(sliding_window_view(steps, 2 * _REACH + 1), _REACH, 1).max(1)
    images = {}
    for first in np.flatnonzero(steps[_REACH:-_REACH] > _SUDDEN * others + _SUDDEN_LEVELS).tolist():
        light = luma(thumbs[first : first + 2 * _REACH + 2]).astype(np.float32)
        changes = np.abs(np.diff(light, axis=0))
        image = _image(changes[_REACH] > np.delete(changes, _REACH, 0).max(0) + _JUMP)
        # A banner that appears does not reach across the middle.
        if image and image.rows[0] <= HEIGHT // 2 <= image.rows[-1]:
            a, b = light[_REACH : _REACH + 2, image.mask]
            if np.cov(a, b)[0, 1] <= _RELATED * a.std() * b.std():
                images[first + _REACH + 1] = image
    return images


def _image(changed: np.ndarray) -> _Image | None:
    """The image that these pixels (36, 64) belong to. None if they are too few or too scattered for one."""
    mask = cv2.morphologyEx(cv2.medianBlur(changed.astype(np.uint8), 3), cv2.MORPH_CLOSE, None).astype(bool)
    rows = _full_lines(mask)
    columns = _full_lines(mask[rows].T)
    lines = mask[np.ix_(rows, columns)]
    return _Image(mask, rows, columns) if lines.size >= _MIN_AREA * mask.size and lines.mean() >= _FILLED else None


def _full_lines(mask: np.ndarray) -> np.ndarray:
    counts = mask.sum(1)
    return np.flatnonzero(counts >= _LINE * counts.max())
