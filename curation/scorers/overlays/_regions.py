"""From the network's masks to boxes, each with the probability that it is an overlay.

That is a logistic regression on the `cues` of a region. tests/benchmarks/overlay_regions.py fits it, on videos that the
network was not trained on.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays._planes import Edges
from curation.scorers.overlays.bars import Box, Luma

FindText = Callable[[NDArray[np.uint8]], Sequence[NDArray[np.float32]]]
"""An RGB image to the corners of its text boxes."""
Masks = NDArray[np.float32]

WEIGHTS = {
}
_OUTLINE, _FAINT_OUTLINE = 0.45, 0.17  # probabilities at a region's edge: in any frame, and in the mean of all
_MOST_REGIONS = 12
_AROUND_PX = 48, 16
_BORDER = 0.25  # of the side
_FINE = 4  # masks are enlarged so many times, to find edges inside their cells


@dataclass(frozen=True)
class Region:
    """A possible overlay."""

    box: Box
    cues: dict[str, float]

    @property
    def probability(self) -> float:
        """That it is one."""
        return float(1 / (1 + np.exp(-sum(weight * self.cues[name] for name, weight in WEIGHTS.items()))))


def find_regions(masks: Masks, frames: Luma, shared: Edges | None, picture: Box, find_text: FindText) -> list[Region]:
    """`masks` cover `picture` in each of the frames. `shared`: see `shared_edges`."""
    found = list(patches(masks, masks.max(axis=0) / _OUTLINE, picture))
    faint = patches(masks, masks.mean(axis=0) / _FAINT_OUTLINE, picture)
    found += [(box, peaks) for box, peaks in faint if not any(box.within(other).area for other, _ in found)]
    regions = []
    for box, peaks in sorted(found, key=lambda patch: -patch[1].max())[:_MOST_REGIONS]:
        near = box.grown(*_AROUND_PX).within(picture)
        lines = _lines(near.of(frames[peaks.argmax()]), near, box, find_text) if peaks.max() > _OUTLINE else []
        lasting = []
        if peaks.mean() > _FAINT_OUTLINE:
            lasting = _lines(_sharpened_mean(near.of(frames)), near, box, find_text)
        edges = np.array([box, *lines, *lasting])
        whole = Box(*edges[:, :2].min(axis=0).tolist(), *edges[:, 2:].max(axis=0).tolist())
        cues = {"peak": _log_odds(peaks.max()), "mean": _log_odds(peaks.mean()), "bias": 1.0}
        cues |= {"text": float(bool(lines)), "lasting_text": float(bool(lasting))}
        cues["shared"] = 0.0 if shared is None else _prominence(shared, box, picture)
        regions.append(Region(whole, cues | _place(whole, picture, is_text=bool(lines or lasting))))
    return regions


def patches(masks: Masks, level: Masks, picture: Box) -> Iterator[tuple[Box, Masks]]:
    """The connected parts where `level` is above 1, each with its peak in every mask."""
    inside = cv2.resize(level, None, fx=_FINE, fy=_FINE) > 1
    _, labels, boxes, _ = cv2.connectedComponentsWithStats(inside.view(np.uint8))
    scale = np.tile(np.divide((picture.width, picture.height), inside.shape[::-1]), 2)
    cells = labels[_FINE // 2 :: _FINE, _FINE // 2 :: _FINE]
    for label in np.unique(cells[cells > 0]):
        x, y, width, height, _ = boxes[label]
        box = Box(*(scale * (x, y, x + width, y + height)).round().astype(int).tolist())
        if box.area:
            yield box.moved(picture.left, picture.top), np.sort(masks[:, cells == label])[:, -3:].mean(axis=1)


def _lines(image: Luma, near: Box, box: Box, find_text: FindText) -> list[Box]:
    """The lines of text in an image of `near` that the box covers a good part of."""
    padded = np.pad(image, ((0, -near.height % 32), (0, -near.width % 32)), "edge")  # PP-OCR would stretch it
    found = map(cv2.boundingRect, find_text(cv2.cvtColor(padded, cv2.COLOR_GRAY2RGB)))
    lines = (Box(x, y, x + width, y + height).moved(near.left, near.top) for x, y, width, height in found)
    return [line for line in lines if 5 * line.within(box).area > line.area]


def _sharpened_mean(frames: Luma) -> Luma:
    """The scene blurs in it, and a translucent or tiny mark stands out."""
    mean = frames.mean(axis=0, dtype=np.float32)
    image: Luma = (64 + 3.5 * mean - 3 * cv2.blur(mean, (11, 11))).clip(0, 255).astype(np.uint8)
    return image


def _prominence(shared: Edges, box: Box, picture: Box) -> float:
    """Log of how much more detail the source's shots share in the box than in the whole image."""
    inside, everywhere = (float(np.abs(each.of(shared)).mean()) + 0.05 for each in (box, picture))
    return float(np.clip(np.log(inside / everywhere), -1, 3))


def _place(box: Box, picture: Box, *, is_text: bool) -> dict[str, float]:
    sideways = min(box.right - picture.left, picture.right - box.left) / picture.width
    upright = min(box.bottom - picture.top, picture.bottom - box.top) / picture.height
    is_centred = abs(box.left + box.right - picture.left - picture.right) < 0.06 * picture.width
    return {
        "centred_line": float(is_text and is_centred and box.width > 2 * box.height),
        "corner": float(max(sideways, upright) < 1.3 * _BORDER),
        "inner_shape": float(not is_text and min(sideways, upright) > _BORDER),
    }


def _log_odds(probability: float) -> float:
    bounded = min(max(float(probability), 0.02), 0.998)
    return float(np.log(bounded / (1 - bounded)))
