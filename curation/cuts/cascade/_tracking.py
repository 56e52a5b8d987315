"""Whether a frame's detail can be followed back to earlier frames.

Inside a shot, detail moves and changes its brightness, but stays. A transition replaces it. Frames are compared block
by block, and every block counts the same whatever its contrast, so bright graphics cannot outweigh the scene.
"""

from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise

import cv2
import numpy as np

from curation.cuts.pairs import HEIGHT, WIDTH, halved, luma

LAGS = (1, 2, 4, 8, 16, 32)
"""The distances in frames at which frames are compared. At 30 fps, the last three are the paper's 4, 2 and 1 fps."""
NOISE = 1.0
"""The energy of the detail that an encoder's noise makes, in squared grey levels."""

_GRID = (WIDTH // 2, HEIGHT // 2)  # every second pixel is followed
_BLOCK_COLUMNS, _BLOCK_ROWS = 8, 6
_BATCH_FRAMES = 384  # OpenCV samples images of fewer than 32,768 rows
_SMOOTH_PX, _BACKGROUND_PX = 3, 7  # detail lies between these sizes
_STILL_LEVELS = 1  # the flow between two frames is zero if no pixel changes by more
_COLUMNS, _ROWS = np.meshgrid(*(np.arange(side, dtype=np.float32) for side in _GRID))


@dataclass(frozen=True)
class Comparison:
    """Each frame beside an earlier one, as arrays (N, blocks) of mean products of their detail."""

    energy: np.ndarray
    earlier_energy: np.ndarray
    product: np.ndarray

    @property
    def distance(self) -> np.ndarray:
        """The mean squared difference."""
        return np.asarray(np.maximum(self.energy + self.earlier_energy - 2 * self.product, 0))

    @property
    def change(self) -> np.ndarray:
        """0 for the same detail or none, and up to 1 for unrelated detail."""
        return np.asarray(np.minimum(self.distance / (self.energy + self.earlier_energy + 2 * NOISE), 1))

    @cached_property
    def correlation(self) -> np.ndarray:
        """1 for the same detail in any light, and about 0 for unrelated detail or none."""
        return np.asarray(self.product / np.sqrt((self.energy + NOISE) * (self.earlier_energy + NOISE)))


class Tracks:
    """The comparisons of thumbs (N, THUMB_BYTES) with earlier ones. The first frame stands in for those before it.

    Attributes:
        motion: (N, blocks, 2), the flow to the frame before, in units of two pixels.
        in_place: by lag, with each block compared to the same place.
        followed: by lag, with each block compared to where the flow of all frames between leads.
        in_view: by lag, (N, blocks), the fraction of a block that the earlier frame shows.
    """

    def __init__(self, thumbs: np.ndarray) -> None:
        frames = luma(thumbs)
        flow = _flow(halved(thumbs))
        batches = []
        for start in range(0, len(frames), _BATCH_FRAMES):
            context = min(start, LAGS[-1])
            part = slice(start - context, start + _BATCH_FRAMES)
            batches.append(_block_products(frames[part], flow[part])[:, :, context:])
        self.motion = _block_means(flow)
        self.in_place: dict[int, Comparison] = {}
        self.followed: dict[int, Comparison] = {}
        self.in_view: dict[int, np.ndarray] = {}
        for lag, products in zip(LAGS, np.concatenate(batches, axis=2), strict=True):
            energy, product, moved_energy, moved_product, self.in_view[lag] = products
            self.in_place[lag] = Comparison(energy, shifted(energy, -lag), product)
            self.followed[lag] = Comparison(energy, moved_energy, moved_product)


def compared(pair: np.ndarray) -> Comparison:
    """Return the second of two frames (2, H, W) beside the first, with arrays of (rows, columns) of blocks."""
    earlier, later = _detail(pair)
    products = _block_means(np.stack([later * later, earlier * earlier, later * earlier]))
    return Comparison(*products.reshape(-1, _BLOCK_ROWS, _BLOCK_COLUMNS))


def shifted(values: np.ndarray, offset: int) -> np.ndarray:
    """Return for each frame the value `offset` frames later, or that of the nearest frame that exists."""
    return values.take(np.arange(len(values)) + offset, axis=0, mode="clip")


def _flow(frames: np.ndarray) -> np.ndarray:
    """Return the flow (N, 18, 32, 2) from each frame (18, 32) to the one before it."""
    search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_ULTRAFAST)
    search.setFinestScale(0)
    search.setPatchSize(6)
    search.setPatchStride(4)
    search.setGradientDescentIterations(6)
    flow = np.zeros((len(frames), *_ROWS.shape, 2), np.float32)
    for number, (before, frame) in enumerate(pairwise(frames), 1):
        if cv2.norm(before, frame, cv2.NORM_INF) > _STILL_LEVELS:
            flow[number] = search.calc(frame, before, None)
    return flow


def _block_products(frames: np.ndarray, flow: np.ndarray) -> np.ndarray:
    """Return (lags, 5, N, blocks), in the order in which `Tracks` unpacks them."""
    detail = _detail(frames)
    points = np.ascontiguousarray(detail[:, ::2, ::2])
    energy = _block_means(points * points)
    by_lag = []
    for lag in LAGS:
        x, y = _COLUMNS + flow[..., 0], _ROWS + flow[..., 1]
        inner_x, inner_y = x.clip(0, _GRID[0] - 1), y.clip(0, _GRID[1] - 1)
        in_view = np.abs(x - inner_x) + np.abs(y - inner_y) < 1
        moved = _sample_earlier(detail, lag, 2 * inner_x, 2 * inner_y)
        products = points * shifted(points, -lag), moved * moved, points * moved, in_view.astype(np.float32)
        by_lag.append([energy, *map(_block_means, products)])
        if lag < LAGS[-1]:
            flow = flow + _sample_earlier(flow, lag, inner_x, inner_y)  # reaches twice as far back
    return np.array(by_lag)


def _detail(frames: np.ndarray) -> np.ndarray:
    margin = _BACKGROUND_PX // 2
    tall = np.pad(frames, ((0, 0), (margin, margin), (0, 0)), "reflect").reshape(-1, WIDTH)
    detail = cv2.GaussianBlur(tall.astype(np.float32), (_SMOOTH_PX, _SMOOTH_PX), 0)
    detail -= cv2.boxFilter(tall, cv2.CV_32F, (_BACKGROUND_PX, _BACKGROUND_PX))
    return np.ascontiguousarray(detail.reshape(len(frames), -1, WIDTH)[:, margin:-margin])


def _sample_earlier(images: np.ndarray, lag: int, x: np.ndarray, y: np.ndarray) -> np.ndarray:
    """Return for each frame the values at the places (N, 18, 32) in the image that lies `lag` frames before it."""
    tops = shifted(np.arange(len(images), dtype=np.float32), -lag) * images.shape[1]
    rows = y + tops[:, None, None]
    tall = images.reshape(-1, *images.shape[2:])
    values = cv2.remap(tall, x.reshape(len(x), -1), rows.reshape(len(x), -1), cv2.INTER_LINEAR)
    return np.asarray(values.reshape(*x.shape, *images.shape[3:]))


def _block_means(images: np.ndarray) -> np.ndarray:
    tall = images.reshape(-1, *images.shape[2:])
    means = cv2.resize(tall, (_BLOCK_COLUMNS, _BLOCK_ROWS * len(images)), interpolation=cv2.INTER_AREA)
    return np.asarray(means.reshape(len(images), -1, *images.shape[3:]))
