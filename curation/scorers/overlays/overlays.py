"""What was laid over a clip's scene, the rectangle to keep, and what is left in it.

Frames are (N, H, W) full-range luma at 2 fps, of about 512x288 pixels. The constants were chosen on videos of the
tuning part of tests/benchmarks/clean.py that the network was not trained on.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from curation.scorers.overlays._crop import CERTAIN_FACE, best_rectangle
from curation.scorers.overlays._face_network import Face, FaceNetwork
from curation.scorers.overlays._network import KINDS, Network, Prediction
from curation.scorers.overlays._planes import Edges, Planes, most_different, shared_edges, size_for
from curation.scorers.overlays._regions import Region, find_regions
from curation.scorers.overlays._subject import subject_weights
from curation.scorers.overlays.bars import Box, Luma, evenly, inside_bars
from curation.scorers.text.text_area import PPOCRTextArea

_CERTAIN = 0.8  # the probability from which an overlay is cropped away
_FRAMES, _CHECKED_FRAMES, _FACE_FRAMES = 16, 3, 4
_MARGIN_PX = 6
_CROPS = 2  # a crop that still shows a certain overlay is made once more
_SURE_TEXT = 0.6
_MAIN_FACE = 1 / 3  # of the largest one's area
_SMALLEST_CHECKED = 0.3  # of the image; nobody wants a smaller crop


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
class Findings:
    """Of one clip.

    Attributes:
        overlays: the certain ones.
        rectangle: the one to keep; empty if there is none.
        left: the probability of the likeliest overlay inside the rectangle.
        kinds: the probability of each of the network's `KINDS`.
        faces: the box around the main faces; None without any.
    """

    overlays: list[Box]
    rectangle: Box
    left: float
    kinds: dict[str, float]
    faces: Box | None = None


class OverlaySearch:
    """Looks at clips of two frames or more."""

    def __init__(self, network: Network) -> None:
        self._network, self._find_text = network, PPOCRTextArea(surely=_SURE_TEXT).boxes
        self._face_network = FaceNetwork()

    def search(self, frames: Luma, picture: Box, source: SourceLayout | None) -> Findings:
        """`picture`: the image inside the bars."""
        frames, shared = evenly(frames, _FRAMES), source.shared if source else None
        seen, regions = self.look(frames, shared, picture, range(len(frames)))
        overlays = _certain(regions, picture)
        with_faces = evenly(frames, _FACE_FRAMES) if overlays else frames[None, len(frames) // 2]
        faces = self._faces(with_faces, picture, overlays)
        rectangle, kinds = picture, _kinds(seen)
        if overlays:
            subject = subject_weights(frames, picture, overlays)
            numbers = evenly(np.arange(len(frames)), _CHECKED_FRAMES).tolist()
            # A plate or a second line can look like scenery beside an overlay, and show once that is gone.
            for crop in range(1, _CROPS + 1):
                rectangle = best_rectangle(picture, overlays, faces, subject)
                if rectangle.area < _SMALLEST_CHECKED * picture.area:
                    break
                seen, again = self.look(frames, shared, rectangle, numbers)
                regions += again
                kinds["inset"] = _kinds(seen)["inset"]  # the crop may have removed it
                if crop == _CROPS or not (more := _certain(again, picture)):
                    break
                overlays += more
        left = (each.probability for each in regions if 2 * each.box.within(rectangle).area > each.box.area)
        return Findings(overlays, rectangle, max(left, default=0.0), kinds, _around_main(faces))

    def look(
        self, frames: Luma, shared: Edges | None, box: Box, numbers: Sequence[int]
    ) -> tuple[Prediction, list[Region]]:
        """At this part of the frames with these numbers."""
        size = size_for(box.width, box.height)
        resized = np.stack([cv2.resize(frame, size) for frame in box.of(frames)])
        planes = Planes(resized, None if shared is None else cv2.resize(box.of(shared), size))
        seen = self._network.predict([planes.of_frame(number) for number in numbers])
        return seen, find_regions(seen.overlay, frames[list(numbers)], shared, box, self._find_text)

    def _faces(self, frames: Luma, picture: Box, overlays: Sequence[Box]) -> list[Face]:
        """Those of the scene, not of a logo or a sticker."""
        found = ((box.within(picture), p) for frame in frames for box, p in self._face_network.find(frame))
        return [Face(box, p) for box, p in found if all(box.within(each).area < 0.8 * box.area for each in overlays)]


def _certain(regions: Sequence[Region], picture: Box) -> list[Box]:
    return [each.box.grown(_MARGIN_PX, _MARGIN_PX).within(picture) for each in regions if each.probability >= _CERTAIN]


def _kinds(seen: Prediction) -> dict[str, float]:
    return dict(zip(KINDS, seen.kinds.mean(axis=0).tolist(), strict=True))


def _around_main(faces: Sequence[Face]) -> Box | None:
    boxes = [box for box, probability in faces if probability >= CERTAIN_FACE and box.area]
    if not boxes:
        return None
    least = _MAIN_FACE * max(box.area for box in boxes)
    lefts, tops, rights, bottoms = zip(*(box for box in boxes if box.area >= least), strict=True)
    return Box(min(lefts), min(tops), max(rights), max(bottoms))
