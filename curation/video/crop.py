"""The crop that a container asks of players: `clap` in MP4 and MOV, `PixelCrop` in Matroska.

Decoders know nothing of it; they apply only the crop in the bitstream, and its left margin only in part.

The crop is ignored if it leaves less than 16 pixels, or if the format changes within the file.
"""

from typing import NamedTuple

from av.video.frame import VideoFrame

from curation.video.raw_frames import Filter

_SMALLEST_PX = 16


class Margins(NamedTuple):
    """Pixels that are hidden at each edge of the stored frame, before any rotation."""

    left: int
    top: int
    right: int
    bottom: int

    def size_inside(self, width: int, height: int) -> tuple[int, int]:
        """What remains of a frame of this size."""
        return width - self.left - self.right, height - self.top - self.bottom


def with_left_margin(stated: Margins | None, more_px: int) -> Margins:
    """`stated` with a wider left margin."""
    margins = stated or Margins(0, 0, 0, 0)
    return margins._replace(left=margins.left + more_px)


def usable_crop(stated: Margins | None, width: int, height: int) -> Margins | None:
    """Rounded inward to the even numbers that chroma and fields need. None if it hides nothing, or nearly all."""
    if stated is None or not any(stated):
        return None
    left, top = stated.left + stated.left % 2, stated.top + stated.top % 2
    right, bottom = stated.right + (width - stated.right) % 2, stated.bottom + (height - stated.bottom) % 2
    margins = Margins(left, top, right, bottom)
    return margins if min(margins.size_inside(width, height)) >= _SMALLEST_PX else None


class Cropper:
    """Call it with each decoded frame of a video. Without margins, frames pass as they are."""

    def __init__(self, margins: Margins | None) -> None:
        self._margins = margins
        self._filters: dict[tuple[int, int, str], tuple[Filter, Filter]] = {}

    def __call__(self, frame: VideoFrame) -> VideoFrame:
        if self._margins is None:
            return frame
        width, height = self._margins.size_inside(frame.width, frame.height)
        if min(width, height) < _SMALLEST_PX:  # a frame of another size, which fails its clip
            return frame
        form = frame.width, frame.height, frame.format.name
        if form not in self._filters:
            area = f"{width}:{height}:{self._margins.left}:{self._margins.top}:exact=1"
            self._filters[form] = Filter(frame, "crop", area), Filter(frame, "copy", size=(width, height))
        crop, copy = self._filters[form]
        # `crop` only moves the planes' starts, so a reader of whole rows would run past their ends.
        (cropped,) = copy.push(*crop.push(frame))
        return cropped
