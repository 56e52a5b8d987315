"""Search a small image inside wide bars at the resolution of one without bars.

A clip's luma frames have a fixed area, bars included. In the middle third of a portrait frame, small text is lost.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotDecode
from curation.scorers.frames import picture_of, picture_px, without_bars
from curation.scorers.overlays._planes import size_for
from curation.scorers.overlays._repair import Overlay, Timeline
from curation.scorers.overlays._searched import AllFrames
from curation.scorers.overlays.bars import Luma, Rect
from curation.scorers.overlays.overlays import Findings, OverlaySearch
from curation.scoring.scorer import ClipInput
from curation.video.clip_file import probed
from curation.video.frames import FilmFrames

_SMALL = 0.4  # of the frame; 16:9 inside 9:16 takes 0.32
_MORE_PIXELS = 2  # a clip needs so many times those of its luma frames to be worth another decode


@dataclass(frozen=True)
class CloseUp:
    """The image inside a clip's bars."""

    clip: ClipInput

    @property
    def shows_more(self) -> bool:
        """Whether it has much more detail than the luma frames show of it."""
        luma_px, own_px = self.clip.decoded.sampled[0].size, self.clip.row["width"] * self.clip.row["height"]
        return bool(picture_of(self.clip).area < _SMALL * luma_px and own_px >= _MORE_PIXELS * luma_px)

    def findings(self, search: OverlaySearch, timeline: Timeline, known: Sequence[Overlay] = ()) -> Findings:
        """Return what the search finds, in pixels of the luma frames. Raises CannotDecode."""
        whole = Rect(0, 0, *self._size)
        all_frames = AllFrames(without_bars(self.clip, self.clip.decoded.run), self._decode)
        known = [each._replace(box=self._in_close_up(each.box)) for each in known]
        source, frames = self.clip.source, self._decode(timeline.numbers)
        shared = None if source.shared is None else cv2.resize(picture_of(self.clip).of(source.shared), self._size)
        button = self._in_close_up(Rect(*source.button)) if source.button else None
        found = search.search(frames, whole, shared, timeline, all_frames, known, picture_px(self.clip), button)
        return replace(
            found,
            overlays=[self._in_frame(box) for box in found.overlays],
            rectangle=self._in_frame(found.rectangle),
            faces=self._in_frame(found.faces) if found.faces else None,
            possible=[each._replace(box=self._in_frame(each.box)) for each in found.possible],
        )

    @property
    def _size(self) -> tuple[int, int]:
        return size_for(picture_of(self.clip).width, picture_of(self.clip).height)

    def _decode(self, numbers: NDArray[np.int64]) -> Luma:
        frames = []
        with probed(self.clip.data) as info:
            for _, frame in FilmFrames(info).full(info.pts[np.minimum(numbers, info.frames - 1)].tolist()):
                inside = without_bars(self.clip, np.asarray(cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY), np.uint8))
                frames.append(cv2.resize(inside, self._size, interpolation=cv2.INTER_AREA))
        if len(frames) != len(numbers):
            raise CannotDecode("no_frames", "not all frames of the clip can be decoded")
        return np.array(frames, np.uint8)

    def _in_close_up(self, box: Rect) -> Rect:
        picture = picture_of(self.clip)
        x, y = np.divide(self._size, (picture.width, picture.height))
        return Rect(*np.multiply(box.moved(-picture.left, -picture.top), (x, y, x, y)).round().astype(int).tolist())

    def _in_frame(self, box: Rect) -> Rect:
        picture = picture_of(self.clip)
        x, y = np.divide((picture.width, picture.height), self._size)
        edges = np.multiply(box, (x, y, x, y)).round().astype(int).tolist()
        return Rect(*edges).moved(picture.left, picture.top)
