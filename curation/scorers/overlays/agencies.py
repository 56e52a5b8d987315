"""The translucent marks of the commonest stock agencies, found by their templates.

One frame hardly shows such a mark, but it is the same in all frames and all videos (Dekel et al. 2017, "On the
Effectiveness of Visible Watermarks"). Every agency centres its mark sideways, so only its size and height are sought.
"""

import math
from functools import cache
from pathlib import Path
from typing import NamedTuple

import cv2
import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from curation.scorers.overlays.bars import Luma, Rect, evenly

Detail = NDArray[np.float32]

TEMPLATES = Path(__file__).with_name("agencies.npz")
TEMPLATE_SIZE = _WIDTH, _HEIGHT = 128, 36

_FRAMES = 7
_COARSE, _AROUND = (9, 9), (5, 5)
_FINE = 3, 1  # sideways only: any line of text has the same edges above and below
_NOISE = 0.3  # levels of detail that compression alone leaves
_WIDTHS = np.geomspace(0.3, 0.98, 44)  # of a template, in fractions of the image; a vertical crop enlarges the mark
_TOP, _BOTTOM = 0.3, 0.8  # of the image: between these, marks are sought
_SHIFTS = 3  # columns of a template over which the middle is uncertain
_SMALLEST = 0.9  # pixels of the image to one of a template; smaller text looks like any mark
_FFT_ROWS = 32  # a band is padded to a multiple
_SMOOTHING = 0.4  # pixels of a template
_FOUND = 0.22  # correlation; title cards come close, and other tuning videos stay below 0.17
_OUTSTANDING = 8  # deviations; a detailed scene lowers all correlations, and other tuning videos stay near 7 or below
_SUSPECTED = 0.15  # correlation from which a second search, without upright lines, is worth its time
_UPRIGHT = 1, 15  # pixels of such a line
_OUTSTANDING_AGAIN = 8.5  # deviations; a marked street reached 9.5, and 75 unmarked clips 7.2


class Match(NamedTuple):
    """Where an image is most like a template, their correlation, and by how many standard deviations it stands out."""

    correlation: float
    box: Rect
    deviations: float = 0.0


def lasting_detail(frames: Luma) -> Detail:
    """Return the median detail of these frames, in which whatever moves has faded."""
    details = [cv2.subtract(frame, cv2.blur(frame, _COARSE), dtype=cv2.CV_16S) for frame in evenly(frames, _FRAMES)]
    for turn in range(len(details)):  # sorts each pixel's values; `np.median` is slow along this axis
        for at in range(turn % 2, len(details) - 1, 2):
            details[at : at + 2] = np.minimum(*details[at : at + 2]), np.maximum(*details[at : at + 2])
    return np.asarray(details[len(details) // 2], np.float32)


def equalized(detail: Detail) -> Detail:
    """Return the finest detail at the same contrast everywhere, so that a faint mark counts as much as the scene."""
    fine = detail - cv2.blur(detail, _FINE)
    return np.asarray(fine / (2 * cv2.blur(np.abs(fine), _AROUND) + _NOISE), np.float32)


def reduced(detail: Detail, scale: float, top: float, size: tuple[int, int]) -> Detail:
    """Return the `equalized` detail of a centred box from this row on, with `scale` pixels to one."""
    left = (detail.shape[1] - scale * size[0]) / 2
    to_detail = np.array([[scale, 0, left + (scale - 1) / 2], [0, scale, top + (scale - 1) / 2]])
    smooth = cv2.GaussianBlur(detail, (5, 5), _SMOOTHING * scale)
    return equalized(cv2.warpAffine(smooth, to_detail, size, flags=cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP))


def agency_mark(frames: Luma, picture: Rect) -> Rect | None:
    """Return the box of an agency's mark in this part of a clip's frames, if they have one."""
    middle = picture._replace(
        top=picture.top + round(_TOP * picture.height), bottom=picture.top + round(_BOTTOM * picture.height)
    )
    detail = lasting_detail(middle.of(frames))
    match = best_match(detail)
    is_found = match.correlation >= _FOUND or match.deviations >= _OUTSTANDING
    if not is_found and match.correlation >= _SUSPECTED:
        # The edges of buildings and poles resemble the stems of letters everywhere, so that no place stands out.
        match = best_match(np.asarray(detail - cv2.blur(detail, _UPRIGHT), np.float32))
        is_found = match.deviations >= _OUTSTANDING_AGAIN
    return match.box.moved(middle.left, middle.top) if is_found else None


def best_match(detail: Detail) -> Match:
    """Return the best match of any template at any size that is centred in this `lasting_detail`."""
    scales = [scale for scale in _WIDTHS * detail.shape[1] / _WIDTH if _SMALLEST <= scale <= len(detail) / _HEIGHT]
    if not scales:
        return Match(0.0, Rect(0, 0, 0, 0))
    bands = (reduced(detail, scale, 0.0, (_WIDTH + _SHIFTS - 1, int(len(detail) / scale))) for scale in scales)
    by_scale = [_correlations(band) for band in bands]
    scale, best = max(zip(scales, by_scale, strict=True), key=lambda each: each[1].max())
    which, top = np.unravel_index(best.argmax(), best.shape)
    sides = (_templates()[1][which] + (-_WIDTH / 2, top) * 2) * scale + (detail.shape[1] / 2, 0) * 2
    everywhere = np.concatenate([each[which] for each in by_scale])
    deviations = (best.max() - everywhere.mean()) / (everywhere.std() + 1e-6)
    return Match(float(best.max()), Rect(*np.rint(sides).astype(int).tolist()), float(deviations))


def _correlations(band: Detail) -> Detail:
    """Return (templates, rows) at the best sideways shift. `cv2.matchTemplate` takes many times as long."""
    rows = _FFT_ROWS * math.ceil(len(band) / _FFT_ROWS)
    shifted = sliding_window_view(np.fft.rfft(band, rows, axis=0), _WIDTH, axis=1)
    products = np.fft.irfft(np.ascontiguousarray(shifted) @ _spectra(rows), rows, axis=0).max(axis=1)
    energies = np.convolve(np.square(band).sum(axis=1), np.ones(_HEIGHT), "valid")
    return np.asarray(products[: len(energies)].T / np.sqrt(energies + 1))


@cache
def _spectra(rows: int) -> NDArray[np.complexfloating]:
    """Return (frequencies, columns, templates), by which the spectra of a band's columns are multiplied."""
    return np.ascontiguousarray(np.fft.rfft(_templates()[0], rows, axis=1).conj().transpose(1, 2, 0))


@cache
def _templates() -> tuple[Detail, NDArray[np.int64]]:
    """Return the templates at unit length, and the box of the mark in each."""
    with np.load(TEMPLATES) as stored:
        templates, boxes = stored["templates"].astype(np.float32), stored["boxes"]
    return templates / np.linalg.norm(templates, axis=(1, 2), keepdims=True), boxes
