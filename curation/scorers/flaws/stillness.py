"""Whether anything happens in a clip. A pan or zoom of the whole image, light, noise and overlays do not count.

Frames are (N, H, W) full-range luma at 2 fps, of about 512x288 pixels. The constants were chosen on the tuning parts
of tests/benchmarks/clean_clips/clean.py and edit_sweep.py.
"""

from collections.abc import Sequence

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.alignment import aligned
from curation.scorers.overlays.bars import Luma, Rect, evenly

Mask = NDArray[np.uint8]

_MOMENTS = 4  # of a clip, at which it is examined
_GAP, _SLOW_GAP = 2, 6  # frames
_STILL_LEVELS, _NEW_SLIDE_LEVELS = 3, 30  # over `_SLOW_GAP`, tuning stills changed by under 2 levels, or by over 45
_AGREEMENT = 0.5  # in a still image, most corners move together
_WINDOW_PX, _BORDER_PX = (11, 11), 4
_FLASH_LEVELS = 20
_CODING_LEVELS = 2  # by which a repeated frame differs after compression
_MOST_NOISE = 3.0  # levels; a scene that changes more than this everywhere is moving
_NOISE_PEAK = 2.5  # the most that noise changes a window, over what it changes the usual one
_LEAST_SCENE = 0.5  # of the image; if overlays seem to cover more, some of them are the scene
_SNOW_LEVELS = 4  # the least detail that snow has
_SNOW_COARSE = 1.0  # the contrast of what shows through snow, over that of the snow
_SNOW_MATCH = 0.3  # correlation; the detail of a scene is found again in a later frame
_SNOW_LAG = 3  # frames of the run, which may repeat


def still_fraction(frames: Luma, overlays: Sequence[Rect] = ()) -> float:
    """Return the fraction of the time in which a clip is a still image outside these boxes. It needs two frames."""
    scene = np.ones(frames.shape[1:], np.uint8)
    for box in overlays:
        box.of(scene)[:] = 0
    if scene.mean() < _LEAST_SCENE:
        scene[:] = 1
    scene = np.ascontiguousarray(scene[::2, ::2])
    gap, slow_gap = min(_GAP, len(frames) - 1), min(_SLOW_GAP, len(frames) - 1)

    def change(first: int, apart: int) -> float:
        return _unexplained(cv2.pyrDown(frames[first]), cv2.pyrDown(frames[first + apart]), scene)

    def is_still(start: int) -> bool:
        if change(start, gap) >= _STILL_LEVELS:
            return False
        # Clouds, or a person who stands still, change too little in a second.
        return not _STILL_LEVELS <= change(min(start, len(frames) - 1 - slow_gap), slow_gap) < _NEW_SLIDE_LEVELS

    return float(np.mean([is_still(start) for start in evenly(np.arange(len(frames) - gap), _MOMENTS)]))


def snow_fraction(run: Luma) -> float:
    """Return the fraction of the time in which consecutive tiny frames show only noise, as a blank tape does."""
    lag = min(_SNOW_LAG, len(run) - 1)
    starts = evenly(np.arange(len(run) - lag), _MOMENTS)
    return float(np.mean([_is_snow(run[start], run[start + lag]) for start in starts]))


def _unexplained(before: Luma, after: Luma, scene: Mask) -> float:
    """Return the largest local change of the scene, in levels, that no pan, zoom, light or noise explains."""
    if abs(cv2.mean(before)[0] - cv2.mean(after)[0]) > _FLASH_LEVELS:  # the tracker cannot follow through a flash
        darker, after = sorted((before, after), key=np.mean)  # what a flash has made white cannot be restored
        before = _relit(darker, after, scene)
    warped = aligned(before, after, agreement=_AGREEMENT, mask=scene)
    change = _largest_change(warped, after, scene)
    if change >= _STILL_LEVELS and warped is not before:  # changing light misleads the tracker
        change = min(change, _largest_change(before, after, scene))
    return change


def _largest_change(before: Luma, after: Luma, scene: Mask) -> float:
    tolerance = cv2.morphologyEx(after, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8)) // 5 + _CODING_LEVELS
    changes = []
    for image in (before, _relit(before, after, scene)):
        excess = cv2.subtract(cv2.absdiff(image, after), tolerance) * scene
        windows = cv2.blur(excess.astype(np.float32), _WINDOW_PX)[_BORDER_PX:-_BORDER_PX, _BORDER_PX:-_BORDER_PX]
        if not windows.size:
            return 0.0
        noise = min(float(np.median(windows[::4, ::4])), _MOST_NOISE)
        changes.append(float(windows.max()) - _NOISE_PEAK * noise)
    return min(changes)


def _relit(image: Luma, like: Luma, scene: Mask) -> Luma:
    """Return an image with the tone curve that gives it the histogram of another."""
    own, wanted = (cv2.calcHist([each], [0], scene, [256], [0, 256]).ravel() for each in (image, like))
    levels = np.searchsorted(wanted.cumsum(), own.cumsum() - own / 2)
    return np.asarray(cv2.LUT(image, levels.clip(0, 255).astype(np.uint8)), np.uint8)


def _is_snow(frame: Luma, later: Luma) -> bool:
    """Return whether a frame is mostly fine detail, which is nowhere in a later one."""
    coarse, later_coarse = (cv2.blur(each.astype(np.float32), (7, 7)) for each in (frame, later))
    detail = frame - coarse
    if detail.std() < max(_SNOW_LEVELS, coarse.std() / _SNOW_COARSE):
        return False
    height, width = frame.shape
    middle = Rect(width // 3, height // 3, width - width // 3, height - height // 3).of(detail)
    return bool(cv2.matchTemplate(later - later_coarse, middle, cv2.TM_CCOEFF_NORMED).max() < _SNOW_MATCH)
