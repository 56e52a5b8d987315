"""Measures of damage. The constants were chosen on the tuning part of tests/benchmarks/similarity/copies.py.

`lines` are (N, length) rows or columns of luma at the video's own resolution.
"""

import math
from itertools import pairwise
from typing import NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

Lines = NDArray[np.float32]

_WINDOW_PX = 64
_STRONGEST = 0.1  # of the windows, so that a sharp subject before a soft background counts
_ENERGY, _FULL_BAND = 0.8, 0.55  # in the median web video, 80 % of the edges' energy lies in 55 % of the band

_BLOCK_PX = 8


class _Cue(NamedTuple):
    """A kind of step between pixels: the levels over which it begins to count, a rate too low to matter, a weight."""

    levels: tuple[int, int]
    rare: float
    weight: float


# A logistic regression on web clips and their H.264 and MPEG-4 copies at the lowest qualities.
_PEAKS = _Cue((0, 2), rare=0.02, weight=11.78)
_LONE_STEPS = _Cue((0, 3), rare=0.01, weight=-7.91)
_ALL_STEPS = _Cue((0, 3), rare=0.02, weight=-2.85)
_STRONG_EDGES = _Cue((20, 60), rare=0.002, weight=4.46)
_BIAS, _CHANCE_EXCESS = 1.35, 0.1
_GRID_ERRORS = (1.2, 2.2)  # standard errors; drawings stayed below 2, and 95 % of small damaged copies above 1.9

_BLEND_FRAMES = 120
_CYCLES = (4, 5, 6)  # frames, after conversions between 24, 25, 30, 50 and 60 fps
_MIN_FRAMES = 20
_SLOW = 0.02  # of the edges' energy; where frames differ by less, blending does not show
_CONVERTED, _DOUBLED = (0.035, 0.12), (0.15, 0.3)  # amplitudes: from what B-frames cause, to clear blending

_VIVID = 40  # levels between a pixel's highest and lowest channel, in the median web video
_COLOR_WEIGHT = 0.25


def fine_detail(lines: Lines) -> float:
    """Return the total variation of a line, in standard deviations of the luma.

    Enlarging an image or changing its contrast leaves that as it is. Reducing, blurring and compressing lower it.
    """
    return float(np.abs(np.diff(lines)).sum(axis=1).mean() / max(lines.std(), 1))


def real_scale(lines: Lines) -> float:
    """Return the fraction of their resolution that the lines' strongest edges need."""
    slopes = np.diff(lines)
    size = min(_WINDOW_PX, slopes.shape[1])
    power = np.abs(np.fft.rfft(_windows(slopes, size) * np.hanning(size))) ** 2
    energies = power.sum(axis=1)
    below = power[energies >= np.quantile(energies, 1 - _STRONGEST)].sum(axis=0).cumsum()
    band = np.interp(_ENERGY * below[-1], below, np.arange(len(below)) + 0.5) / (size / 2)
    return min(1.0, float(band) / _FULL_BAND)


def block_damage(rows: Lines, columns: Lines) -> float:
    """Return the probability that the image has dissolved into a codec's blocks.

    Good videos have faint, lone steps on the codec's grid too. In a damaged one, deblocking has smeared larger ones,
    and the scene's own edges have moved onto the grid. A fence has regular steps in only one direction.
    """
    across, down = _grid_excess(rows), _grid_excess(columns)
    logit = _BIAS + sum(cue.weight * math.log(min(across[cue], down[cue]) + _CHANCE_EXCESS) for cue in across)
    return 1 / (1 + math.exp(-logit))


def grid_certainty(lines: Lines) -> float:
    """Return from 0 to 1 how certainly steps recur at every block along the lines.

    A straight edge is a step in one block only, and an enlarged texture has steps inside the blocks too.
    """
    slopes = np.abs(np.diff(lines))
    peaks = slopes[:, 1:-1] - np.maximum(slopes[:, :-2], slopes[:, 2:])
    blocks = _windows(peaks.clip(*_PEAKS.levels).mean(axis=0, keepdims=True), _BLOCK_PX)
    grid = blocks.mean(axis=0).argmax()
    middle = (grid + _BLOCK_PX // 2) % _BLOCK_PX  # codecs also have blocks of half the size
    inside = np.delete(blocks, [grid, middle], axis=1)
    excess = blocks[:, grid] - inside[:, inside.mean(axis=0).argmax()]
    standard_error = excess.std() / math.sqrt(len(excess)) + 1e-6
    return float(np.interp(excess.mean() / standard_error, _GRID_ERRORS, (0, 1)))


def _grid_excess(lines: Lines) -> dict[_Cue, float]:
    """Return how much more frequent each kind of step is on the grid than off it: 1 is twice as frequent."""
    slopes = np.abs(np.diff(lines))
    before, own, after = slopes[:, :-2], slopes[:, 1:-1], slopes[:, 2:]
    steps = {
        _PEAKS: own - np.maximum(before, after),
        _LONE_STEPS: own - before - after,
        _ALL_STEPS: own,
        _STRONG_EDGES: own,
    }
    excess = {}
    for cue, heights in steps.items():
        low, high = cue.levels
        rates = (heights.clip(low, high).mean(axis=0, keepdims=True) - low) / (high - low)
        by_phase = _windows(rates, _BLOCK_PX).mean(axis=0)
        usual = np.median(by_phase)
        excess[cue] = float((by_phase.max() - usual) / (usual + cue.rare))
    return excess


def blended_frames(run: NDArray[np.uint8]) -> float:
    """Return from 0 to 1 how clearly some of these consecutive frames are regularly mixed from two.

    Such a frame has weaker edges than its neighbors, and differs less from them. Both recur in the conversion's cycle.
    """
    if len(run) < _MIN_FRAMES:
        return 0.0
    start = max(0, (len(run) - _BLEND_FRAMES) // 2)
    edges = [cv2.Laplacian(frame, cv2.CV_16S) for frame in run[start : start + _BLEND_FRAMES]]
    energies = np.array([cv2.norm(each, cv2.NORM_L2SQR) for each in edges])
    steps = np.array([cv2.norm(before, after, cv2.NORM_L2SQR) for before, after in pairwise(edges)])
    motion = (steps[:-1] + steps[1:]) / 2 + _SLOW * energies[1:-1] + 1
    peaks = -np.diff(energies, 2)

    def sharpness_wave(cycle: int) -> complex:
        gain = 2 - 2 * math.cos(2 * math.pi / cycle)  # of the second difference
        return _wave(peaks, motion, cycle) / gain

    in_phase = max((sharpness_wave(cycle) * _wave(motion, motion, cycle).conjugate()).real for cycle in _CYCLES)
    converted = np.interp(math.sqrt(max(0, in_phase)), _CONVERTED, (0, 1))
    doubled = np.interp(abs(sharpness_wave(2)) / 2, _DOUBLED, (0, 1))  # there, all frames differ equally
    return float(max(converted, doubled))


def _wave(values: np.ndarray, motion: np.ndarray, cycle: int) -> complex:
    """Return the median amplitude and phase of the values' cycles, each in units of its mean motion."""
    cycles = _windows(values[None], cycle) / _windows(motion[None], cycle).mean(axis=1, keepdims=True)
    waves = np.fft.rfft(cycles)[:, 1] * 2 / cycle
    return complex(np.median(waves.real), np.median(waves.imag))


def flat_color(frames: NDArray[np.uint8]) -> float:
    """Return how much contrast and color (3, ...) RGB planes lack, from 0 to 1."""
    shadows, highlights = np.percentile(frames, (1, 99))
    contrast = (highlights - shadows) / 255
    color = min(1.0, np.ptp(frames, axis=0).mean() / _VIVID)
    return float(1 - (1 - _COLOR_WEIGHT) * contrast - _COLOR_WEIGHT * color)


def _windows(lines: np.ndarray, size: int) -> np.ndarray:
    return lines[:, : lines.shape[1] // size * size].reshape(-1, size)
