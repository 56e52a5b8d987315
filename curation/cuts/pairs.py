"""How different two frames are, with and without tolerance to motion.

All of it works on thumbs: 64x36 luma and two 32x18 chroma planes of a frame as one row of bytes, whatever the film's
size and aspect. Rows of a film stand in one array (N, THUMB_BYTES), so that most comparisons are one numpy call.
"""

import itertools

import cv2
import numpy as np
from av.video.frame import VideoFrame

from curation.video.raw_frames import eight_bits, stored_planes

WIDTH, HEIGHT = 64, 36
_LUMA = WIDTH * HEIGHT
_CHROMA = _LUMA // 4
THUMB_BYTES = _LUMA + 2 * _CHROMA
_COARSE = (16, 9)

# Block matching works at half the thumb's size: blocks of 4x3 there, moved by up to a sixth of either side.
_HALF_W, _HALF_H = WIDTH // 2, HEIGHT // 2
_BLOCK_W, _BLOCK_H = 4, 3
_REACH_X, _REACH_Y = 5, 3
_SUM_OF_FOUR = np.uint64(0x0001_0001_0001_0001)


def thumb(frame: VideoFrame) -> np.ndarray:
    """(THUMB_BYTES,) uint8 of a decoded frame, as stored (not turned upright)."""
    half = (WIDTH // 2, HEIGHT // 2)
    stored = stored_planes(frame)
    if stored is None:
        rgb = frame.to_ndarray(format="rgb24", width=WIDTH, height=HEIGHT, interpolation="AREA")
        y, u, v = cv2.split(cv2.cvtColor(rgb, cv2.COLOR_RGB2YUV))
        planes = [y, *(cv2.resize(plane, half, interpolation=cv2.INTER_AREA) for plane in (u, v))]
    else:
        # Luma from 16 of the pixels under each of the thumb's, chroma from 4: half the time of averaging them all.
        (light, *colours), shift = stored
        light = cv2.resize(cv2.resize(light, (2 * WIDTH, 2 * HEIGHT)), (WIDTH, HEIGHT), interpolation=cv2.INTER_AREA)
        planes = [eight_bits(plane, shift) for plane in (light, *(cv2.resize(plane, half) for plane in colours))]
    return np.concatenate(planes, axis=None)


def luma(thumbs: np.ndarray) -> np.ndarray:
    """(..., 36, 64) luma of thumbs (..., THUMB_BYTES)."""
    return thumbs[..., :_LUMA].reshape(*thumbs.shape[:-1], HEIGHT, WIDTH)


def bgr(thumbs: np.ndarray) -> np.ndarray:
    """Thumbs (N, THUMB_BYTES) as one BGR picture (N * 36, 64, 3), one below the other."""
    planes = thumbs[:, _LUMA:].reshape(-1, 2, HEIGHT // 2, WIDTH // 2)
    cb, cr = (
        cv2.resize(planes[:, k].reshape(-1, WIDTH // 2), (WIDTH, len(thumbs) * HEIGHT), interpolation=cv2.INTER_NEAREST)
        for k in range(2)
    )
    return cv2.cvtColor(cv2.merge([luma(thumbs).reshape(-1, WIDTH), cr, cb]), cv2.COLOR_YCrCb2BGR)


def content_scores(thumbs: np.ndarray, *, grey: bool = False) -> np.ndarray:
    """PySceneDetect's ContentDetector's score of each thumb against the one before it; (N - 1,) for (N, THUMB_BYTES).

    The mean change of hue, saturation and brightness. All pictures are compared at once, as one tall one.
    `grey`: of brightness alone; hue and saturation, which do not change, would take two thirds of the score away.
    """
    hsv = cv2.cvtColor(bgr(thumbs), cv2.COLOR_BGR2HSV)
    if grey:
        hsv = np.ascontiguousarray(hsv[..., 2:])
    changes: np.ndarray = cv2.absdiff(hsv[HEIGHT:], hsv[:-HEIGHT]).reshape(len(thumbs) - 1, -1).mean(1)
    return changes


def plain_steps(thumbs: np.ndarray) -> np.ndarray:
    """Mean absolute change of luma plus that of chroma from each thumb to the next: (N - 1,) float."""
    changes = cv2.absdiff(thumbs[1:], thumbs[:-1])
    light, colour = (
        cv2.reduce(part, 1, cv2.REDUCE_SUM, dtype=cv2.CV_32F)[:, 0] for part in np.split(changes, [_LUMA], axis=1)
    )
    return light / _LUMA + colour / (2 * _CHROMA)


def halved(thumbs: np.ndarray) -> np.ndarray:
    """(N, 18, 32) luma of thumbs (N, THUMB_BYTES) at half their size."""
    size = (_HALF_W, len(thumbs) * _HALF_H)
    return cv2.resize(luma(thumbs).reshape(-1, WIDTH), size, interpolation=cv2.INTER_AREA).reshape(-1, _HALF_H, _HALF_W)


def coarse(thumbs: np.ndarray) -> np.ndarray:
    """(N, 432) float32: each thumb's planes averaged to 16x9."""
    n, light = len(thumbs), WIDTH * HEIGHT
    width, height = _COARSE

    def averaged(planes: np.ndarray, across: int, count: int) -> np.ndarray:
        tall = planes.reshape(-1, across).astype(np.float32)
        return cv2.resize(tall, (width, count * height), interpolation=cv2.INTER_AREA).reshape(n, -1)

    y = averaged(thumbs[:, :light], WIDTH, n)
    uv = averaged(thumbs[:, light:], WIDTH // 2, 2 * n)
    return np.concatenate([y, uv], axis=1)


def unexplained(first: np.ndarray, second: np.ndarray) -> float:
    """Mean luma difference left after every block of `second` took its best match nearby in `first` (0..255).

    Both as `halved` gives them.
    """
    padded = cv2.copyMakeBorder(first, _REACH_Y, _REACH_Y, _REACH_X, _REACH_X, cv2.BORDER_REFLECT)
    shifts = (2 * _REACH_X + 1) * (2 * _REACH_Y + 1)
    shape, line = (2 * _REACH_Y + 1, 2 * _REACH_X + 1, _HALF_H, _HALF_W), padded.strides[0]
    moved = np.ndarray(shape, np.uint8, padded, strides=(line, 1, line, 1)).reshape(shifts * _HALF_H, _HALF_W)
    left = cv2.absdiff(moved, cv2.repeat(second, shifts, 1)).reshape(-1, _BLOCK_H, _HALF_W)
    columns = left[:, 0].astype(np.uint16)
    for row in range(1, _BLOCK_H):
        columns += left[:, row]
    # Four 16-bit numbers side by side are summed by one 64-bit multiplication: into the highest of them.
    blocks = (columns.view(np.uint64) * _SUM_OF_FOUR) >> np.uint64(48)
    return float(blocks.reshape(shifts, -1).min(0).mean()) / (_BLOCK_W * _BLOCK_H)


def unexplained_share(thumbs: np.ndarray) -> float:
    """The share of what changes from each thumb to the next that block matching leaves: little where things move,
    most where one picture is mixed into another. 1 where nothing changes.
    """
    changed = sum(cv2.norm(a[:_LUMA], b[:_LUMA], cv2.NORM_L1) for a, b in itertools.pairwise(thumbs)) / _LUMA
    left = sum(unexplained(a, b) for a, b in itertools.pairwise(halved(thumbs)))
    return left / changed if changed else 1.0


def colour_bins(thumbs: np.ndarray) -> np.ndarray:
    """(N, 576) uint16: of 16 luma x 8 x 8 chroma bins, the one of every second pixel of thumbs (N, THUMB_BYTES)."""
    light = luma(thumbs)[:, ::2, ::2].reshape(len(thumbs), -1) >> 4
    cb, cr = thumbs[:, _LUMA:-_CHROMA] >> 5, thumbs[:, -_CHROMA:] >> 5
    return light.astype(np.uint16) << 6 | cb.astype(np.uint16) << 3 | cr


def histogram(bins: np.ndarray) -> np.ndarray:
    """(1024,) square roots of the bins' shares in a row of `colour_bins`: the dot product of two is 1 when alike."""
    return np.sqrt(np.bincount(bins, minlength=1024) / len(bins))


def spreads(thumbs: np.ndarray) -> np.ndarray:
    """(N,) standard deviation of each picture's luma: its contrast; next to nothing in black or white frames."""
    return np.array([cv2.meanStdDev(luma(one))[1][0, 0] for one in thumbs])


def is_grey(thumbs: np.ndarray, spread: float = 2.5) -> bool:
    """Whether most of the pictures have one colour at most: black and white film, or tinted."""
    some = thumbs[:: max(1, len(thumbs) // 32), _LUMA:].astype(np.float32).reshape(-1, 2, _CHROMA)
    return bool(np.median(some.std(-1).max(-1)) < spread)
