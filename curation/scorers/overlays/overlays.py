"""What was laid over a clip's scene, the rectangle to keep, and what is left in it.

The network marks regions in each frame. PP-OCR says which of them are text: text counts even if it shows for a moment,
anything else only if it lasts. Frames are (N, H, W) full-range luma at 2 fps, of about 512x288 pixels. The constants were
chosen on videos of the tuning part of tests/benchmarks/clean.py that the network was not trained on.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays._crop import best_rectangle
from curation.scorers.overlays._network import KINDS, Network, Prediction
from curation.scorers.overlays._planes import Edges, Planes, most_different, shared_edges, size_for
from curation.scorers.overlays.bars import Box, Luma, evenly, inside_bars

FindText = Callable[[NDArray[np.uint8]], Sequence[NDArray[np.float32]]]
"""An RGB image to the corners of its text boxes."""

CERTAIN = 0.8
"""The confidence from which an overlay is cropped away."""
_FRAMES, _CHECKED_FRAMES = 12, 3
_OUTLINE = 0.4  # the probability at a region's edge
_WORTH_READING = 0.6
_MOST_REGIONS = 16
_MARGIN_PX = 3
_AROUND_TEXT_PX = 48, 12
_FACE, _SMALLEST_FACE = 0.6, 0.004  # probability, and fraction of the image
_SMALLEST_CHECKED = 0.3  # of the image; nobody wants a smaller crop
_FINE = 4  # masks are enlarged so many times, to find edges inside their cells


@dataclass(frozen=True)
class SourceLayout:
    """What a whole source shows: the image inside its bars, and the detail that its shots share."""

    picture: Box
    shared: Edges | None


def source_layout(frames: Luma) -> SourceLayout | None:
    """From frames spread over the source; None without any."""
    if not len(frames):
        return None
    different = most_different(frames)
    return SourceLayout(inside_bars(different), shared_edges(different))


@dataclass(frozen=True)
class Region:
    """A possible overlay."""

    box: Box
    confidence: float


@dataclass(frozen=True)
class Findings:
    """Of one clip.

    Attributes:
        overlays: the certain ones.
        rectangle: the one to keep; empty if there is none.
        left: the confidence of the likeliest overlay inside the rectangle.
        kinds: the probability of each of the network's `KINDS`.
    """

    overlays: list[Box]
    rectangle: Box
    left: float
    kinds: dict[str, float]


class OverlaySearch:
    """Looks at clips of two frames or more."""

    def __init__(self, network: Network, find_text: FindText) -> None:
        self._network, self._find_text = network, find_text

    def search(self, frames: Luma, picture: Box, source: SourceLayout | None) -> Findings:
        """`picture`: the image inside the bars."""
        frames, shared = evenly(frames, _FRAMES), source.shared if source else None
        seen = self._look(frames, shared, picture, range(len(frames)))
        regions = self._regions(seen, frames, picture)
        overlays = [each.box for each in regions if each.confidence >= CERTAIN]
        rectangle = best_rectangle(picture, overlays, _faces(seen, picture))
        left = [each for each in regions if 2 * each.box.within(rectangle).area > each.box.area]
        if overlays and rectangle.area > _SMALLEST_CHECKED * picture.area:
            # A plate or a second line can look like scenery beside an overlay, and show once that is gone.
            numbers = evenly(np.arange(len(frames)), _CHECKED_FRAMES).tolist()
            left += self._regions(self._look(frames, shared, rectangle, numbers), frames[numbers], rectangle)
        kinds = dict(zip(KINDS, seen.kinds.mean(axis=0).tolist(), strict=True))
        return Findings(overlays, rectangle, max((each.confidence for each in left), default=0.0), kinds)

    def _look(self, frames: Luma, shared: Edges | None, box: Box, numbers: Sequence[int]) -> Prediction:
        size = size_for(box.width, box.height)
        resized = np.stack([cv2.resize(frame, size) for frame in box.of(frames)])
        planes = Planes(resized, None if shared is None else cv2.resize(box.of(shared), size))
        return self._network.predict([planes.of_frame(number) for number in numbers])

    def _regions(self, seen: Prediction, frames: Luma, picture: Box) -> list[Region]:
        regions = []
        patches = sorted(_patches(seen.overlay, _OUTLINE, picture), key=lambda patch: -patch[1].max())
        for box, by_frame in patches[:_MOST_REGIONS]:
            lines = self._lines(frames[by_frame.argmax()], box, picture) if by_frame.max() > _WORTH_READING else []
            confidence = _confidence(box, by_frame, bool(lines), picture)
            edges = np.array([box, *lines])
            whole = Box(*edges[:, :2].min(axis=0).tolist(), *edges[:, 2:].max(axis=0).tolist())
            regions.append(Region(whole.grown(_MARGIN_PX, _MARGIN_PX).within(picture), confidence))
        return regions

    def _lines(self, frame: Luma, box: Box, picture: Box) -> list[Box]:
        """The lines of text that a region covers a good part of."""
        near = box.grown(*_AROUND_TEXT_PX).within(picture)
        image = np.pad(near.of(frame), ((0, -near.height % 32), (0, -near.width % 32)), "edge")  # PP-OCR's steps
        found = map(cv2.boundingRect, self._find_text(cv2.cvtColor(image, cv2.COLOR_GRAY2RGB)))
        lines = (Box(x, y, x + width, y + height).moved(near.left, near.top) for x, y, width, height in found)
        return [line for line in lines if 4 * line.within(box).area > line.area]


def _confidence(box: Box, by_frame: NDArray[np.float32], is_text: bool, picture: Box) -> float:
    return float(by_frame.max() if is_text else by_frame.mean())


def _patches(masks: NDArray[np.float32], outline: float, picture: Box) -> Iterator[tuple[Box, NDArray[np.float32]]]:
    """The connected parts of the masks' union, each with its peak probability in every mask."""
    union = cv2.resize(masks.max(axis=0), None, fx=_FINE, fy=_FINE)
    _, labels, boxes, _ = cv2.connectedComponentsWithStats((union > outline).view(np.uint8))
    scale = np.tile(np.divide((picture.width, picture.height), union.shape[::-1]), 2)
    cells = labels[_FINE // 2 :: _FINE, _FINE // 2 :: _FINE]
    for label in np.unique(cells[cells > 0]):
        x, y, width, height, _ = boxes[label]
        box = Box(*(scale * (x, y, x + width, y + height)).round().astype(int).tolist())
        yield box.moved(picture.left, picture.top), np.sort(masks[:, cells == label])[:, -3:].mean(axis=1)


def _faces(seen: Prediction, picture: Box) -> list[Box]:
    found = _patches(seen.face.mean(axis=0, keepdims=True), _FACE, picture)
    return [box for box, _ in found if box.area > _SMALLEST_FACE * picture.area]
