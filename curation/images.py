"""Open an image that somebody has given, within limits that its header is checked against."""

import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import IO

from PIL import Image

_MOST_MEGAPIXELS = 120  # a phone's 108 are below, and take 1.3 GB to read
_MOST_ASPECT = 32  # of the long side to the short one; a panorama has up to 10

warnings.filterwarnings("ignore", category=Image.DecompressionBombWarning)  # Pillow's own begins at 89 megapixels


class ExtremeImage(ValueError):
    """The message names the limit and the way out, but not the file."""


def open_image(
    source: str | Path | IO[bytes], formats: Sequence[str] | None = None, *, may_be_thin: bool = False
) -> Image.Image:
    """Return `Image.open`, with no pixel decoded yet. Raises ExtremeImage, and Pillow's errors.

    Args:
        may_be_thin: it is a video's frame, and is not scaled up to cover another size.
    """
    scale_down = f"scale it down to {_MOST_MEGAPIXELS} megapixels"
    try:
        image = Image.open(source, formats=tuple(formats) if formats else None)
    except Image.DecompressionBombError:
        raise ExtremeImage(f"too large; {scale_down}") from None
    width, height = image.size
    if width * height > _MOST_MEGAPIXELS * 10**6:
        fault = f"too large ({width}x{height}); {scale_down}"
    elif not may_be_thin and max(width, height) > _MOST_ASPECT * min(width, height):
        fault = f"too thin ({width}x{height}); crop it to at most {_MOST_ASPECT} to 1"
    else:
        return image
    with image:  # which closes its file only if Pillow has opened that
        raise ExtremeImage(fault)
