"""Thumbs without their bars. Bars make unrelated shots look alike, and hide how little contrast a dark scene has."""

import cv2
import numpy as np

from curation.cuts.pairs import HEIGHT, WIDTH, luma

_BLACK = 24  # luma
_STEADY = 6  # grey levels by which a pixel of a coloured or patterned bar may change
_MIN_SIDE = 0.25  # fraction of a side that the image takes at least; 16:9 inside 9:16 takes 0.32
_MIN_AREA = 0.15  # fraction of the frame; less that moves is a subject before still scenery, not an image between bars


def without_bars(thumbs: np.ndarray) -> np.ndarray:
    """Thumbs (N, THUMB_BYTES), without the lines at the sides that stay black, or never change."""
    brightest, darkest = luma(thumbs).max(0), luma(thumbs).min(0)
    lit = (brightest > _BLACK) & (brightest - darkest > _STEADY)
    rows, columns = _image(lit)
    if lit[rows, columns].size < _MIN_AREA * lit.size:
        rows, columns = _image(brightest > _BLACK)
    if lit[rows, columns].shape == lit.shape:
        return thumbs
    chroma = thumbs[:, HEIGHT * WIDTH :].reshape(-1, HEIGHT // 2, WIDTH // 2)
    half_rows, half_columns = (slice((each.start + 1) // 2, each.stop // 2) for each in (rows, columns))
    planes = (
        [cv2.resize(each, (WIDTH, HEIGHT)) for each in luma(thumbs)[:, rows, columns]],
        [cv2.resize(each, (WIDTH // 2, HEIGHT // 2)) for each in chroma[:, half_rows, half_columns]],
    )
    return np.hstack([np.reshape(each, (len(thumbs), -1)) for each in planes])


def _image(lit: np.ndarray) -> tuple[slice, slice]:
    """Return the rows and columns between the bars, given the pixels that belong to no bar."""
    return _inside(lit.mean(1) > 0.2), _inside(lit.mean(0) > 0.2)


def _inside(lit: np.ndarray) -> slice:
    """The lines between two bars of equal width, without the one on each side that is partly bar."""
    bar = min(int(lit.argmax()), int(lit[::-1].argmax()))
    if not bar or len(lit) - 2 * bar < _MIN_SIDE * len(lit):
        return slice(0, len(lit))
    return slice(bar + 1, len(lit) - bar - 1)
