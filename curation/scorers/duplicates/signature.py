"""A clip's signature: the lowest DCT coefficients of its luma in space and time, and a key to search for it by.

The coefficients are a tiny, smooth video. Mirroring, cropping and trimming are linear maps of them, so two signatures
can be aligned without their frames. Copies then agree in how the image changes, and two takes of one scene do not.
Rendered clips can change alike too, so their backgrounds and the color of what moves are compared as well.
The constants were chosen on the tuning part of tests/benchmarks/similarity/copies.py.
"""

from functools import cache, lru_cache
from itertools import product
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from curation.scorers.duplicates.groups import COPY

_TIMES, _SIDE = 12, 8  # coefficients along time, and along each side
_KEY_SIDE = 5  # a crop by a tenth leaves little of the higher frequencies in place
KEY_SIZE = 4 * _KEY_SIDE**2
"""A signature begins with its key, a unit vector. The duration and the coefficients follow."""
SIMILAR_KEY = 0.4
"""The cosine of two keys above which their signatures are worth aligning. An off-center crop lowers it to 0.45."""
SAME_KEY = 0.75
"""The cosine of two keys that unrelated clips rarely reach; among a million synthetic ones, the closest has 0.6."""
CERTAIN = 0.96
"""The lowest `similarity` of clips that are certainly copies."""

_KEY_WEIGHTS = np.array([[1], [1], [0.7], [0.5]])  # of its four images; trimming alters the last two
_MARGIN = 0.02  # left out on every side, where a remainder of a bar would be the strongest edge
_BLANK = 1.0  # levels of contrast below which a clip has nothing to recognize
_CROPS = (0.0, 0.05, 0.1, 0.15)  # of a side, from each of its ends
_ALIGNED_TIMES, _ALIGNED_SIDE = 9, 6  # a part of a clip has fewer coefficients than the whole
_LEAST_TIMES = 4  # with fewer, takes from one fixed camera change alike
_OFFSETS = 41
_SAMPLES = 24
_MIN_OVERLAP = 0.7  # of the shorter clip to be compared, and of the longer one to be a copy
_EXCERPT = 0.9  # of the shorter clip, which is then a copy however little of the longer one it shows
_SIMILAR_IMAGE, _SAME_IMAGE = 0.7, 0.85  # before and after the clips are aligned in time
_SAME_CHANGE = 0.92
_STILL = 0.5  # levels of change, below which much of it is coding noise
_SAME_STILL_IMAGE = 0.99
_SAME_BACKGROUND = 0.97  # 98 % of the copies with a logo or an off-center crop reach it
_CALM = 0.7  # the fraction of the frame that changes least is its background
_UNMARKED = 0.8  # the fraction of that which agrees best counts, since a copy may have a logo
_VIVID = 0.3  # levels of chroma that change with one of luma, from which what moves has a hue
_OTHER_HUE = np.radians(35)
_COLOR_STEP_PX = 4
_LUMA = np.array([0.299, 0.587, 0.114])
_CHROMA = np.array([-0.169 + 0.5j, -0.331 - 0.419j, 0.5 - 0.081j])  # Cb and Cr as one complex number
# Version 2 keeps the length of version 1, so that both can be compared. It replaces three coefficients of the frames'
# brightness, which no comparison reads. The first is the mean, and never negative in version 1.
_MARK, _CB, _CR = KEY_SIZE + 1 + np.arange(3) * _SIDE**2
_MIRROR = np.resize(np.array([1, -1], np.float32), _SIDE)


class _Agreement(NamedTuple):
    """Two aligned clips' cosines, of how they change and of their mean frames, and the longer one's common fraction.

    `background` is the correlation of the mean frames where they change least.
    """

    change: float
    image: float
    overlap: float
    background: float = 0.0


def signature(
    frames: NDArray[np.uint8], edges_s: NDArray[np.float64], in_color: NDArray[np.uint8]
) -> NDArray[np.float32]:
    """Return the signature of (N, H, W) frames without bars, which start and end at the N + 1 times `edges_s`.

    A blank clip gets zeros, which match nothing. `in_color` is some of the frames as RGB.
    """
    rows, columns = (_transform(_pixel_edges(side), _SIDE) for side in frames.shape[1:])
    duration_s = edges_s[-1] - edges_s[0]
    spectra = np.stack([rows @ frame @ columns.T for frame in frames])
    video = np.tensordot(_transform((edges_s - edges_s[0]) / duration_s, _TIMES), spectra, 1)
    values = np.concatenate([_key(video), [duration_s], video.ravel()]).astype(np.float32)
    color = _moving_color(in_color)
    values[[_MARK, _CB, _CR]] = -1, color.real, color.imag
    return values if np.linalg.norm(video[0].ravel()[1:]) >= _BLANK else np.zeros_like(values)


def similarity(first: np.ndarray, second: np.ndarray) -> float:
    """Return `CERTAIN` to 1 for the signatures of copies, and 0 for those of different footage.

    It is `COPY` if each clip has footage that the other lacks, or if too little moves to tell a copy from another take.
    """
    found = _agreement(first, second)
    is_still = all(np.linalg.norm(_video(each)[1:]) < _STILL for each in (first, second))
    if found.change < _SAME_CHANGE:
        return COPY if is_still and found.image >= _SAME_STILL_IMAGE else 0.0
    are_version_2 = first[_MARK] < 0 and second[_MARK] < 0
    if are_version_2 and (found.background < _SAME_BACKGROUND or _differ_in_hue(first, second)):
        return 0.0
    shorter_s, longer_s = sorted((float(first[KEY_SIZE]), float(second[KEY_SIZE])))
    is_copy = found.overlap >= _MIN_OVERLAP or found.overlap * longer_s >= _EXCERPT * shorter_s
    return float(np.interp(found.change, (_SAME_CHANGE, 1), (CERTAIN, 1))) if is_copy else COPY


def _moving_color(frames: NDArray[np.uint8]) -> complex:
    """Return how the chroma changes with the luma. A tint, another contrast or less saturation keep its angle."""
    changes = np.diff(frames[:, ::_COLOR_STEP_PX, ::_COLOR_STEP_PX].astype(np.float32), axis=0).reshape(-1, 3)
    luma = changes @ _LUMA
    noise = len(luma) + 1  # a level in each pixel
    return complex(luma @ changes @ _CHROMA / (luma @ luma + noise))


def _differ_in_hue(first: np.ndarray, second: np.ndarray) -> bool:
    one, other = (complex(each[_CB], each[_CR]) for each in (first, second))
    return bool(min(abs(one), abs(other)) > _VIVID and abs(np.angle(one / other)) > _OTHER_HUE)


def _video(values: np.ndarray) -> np.ndarray:
    """Return a signature's coefficients without the frames' brightness, in which any two fades agree."""
    video = values[KEY_SIZE + 1 :].astype(np.float32).reshape(_TIMES, _SIDE, _SIDE)
    video[:, 0, 0] = 0
    return video


def _agreement(first: np.ndarray, second: np.ndarray) -> _Agreement:
    one, other, durations_s = _video(first), _video(second), (float(first[KEY_SIZE]), float(second[KEY_SIZE]))
    return max(_aligned(np.stack([one, each]), durations_s) for each in (other, other * _MIRROR))


def _aligned(videos: np.ndarray, durations_s: tuple[float, float]) -> _Agreement:
    """Find the crop of two videos by their mean frames, and then the offset in time by their change.

    A trim moves the mean frame of a pan as a crop would, so a second pass takes the means of their common time.
    """
    means = videos[:, 0]
    for least_image in (_SIMILAR_IMAGE, _SAME_IMAGE):
        image, rows, columns = _best_crop(*means)
        if image < least_image:
            return _Agreement(0, image, 0)
        cropped = (rows[:, None] @ videos @ columns[:, None].mT).reshape(2, _TIMES, -1)
        trims, overlaps = _trims(*durations_s)
        derivatives = trims * np.arange(_ALIGNED_TIMES, dtype=np.float32)[:, None]  # many takes share a slow drift
        derivatives[:, :, _shared_times(*durations_s) :] = 0
        trimmed = derivatives.reshape(2, -1, _TIMES) @ cropped
        changes = np.vecdot(*_unit(trimmed.reshape(2, len(overlaps), -1)))
        offset = changes.argmax()
        means = np.einsum("vt,vtyx->vyx", trims[:, offset, 0], videos)
    background = _background(trims[:, offset] @ cropped) if changes[offset] >= _SAME_CHANGE else 0.0
    return _Agreement(changes[offset], image, overlaps[offset], background)


def _shared_times(first_s: float, second_s: float) -> int:
    """Return how many coefficients the longer clip has for as much time as the shorter one takes."""
    fraction = min(first_s, second_s) / max(first_s, second_s)
    return max(_LEAST_TIMES, round(_ALIGNED_TIMES * fraction / _MIN_OVERLAP))


def _background(videos: np.ndarray) -> float:
    """Return `_Agreement.background` for the coefficients of two aligned videos."""
    waves = _waves(_centers(), _ALIGNED_SIDE)
    images = waves @ videos.reshape(2, -1, _ALIGNED_SIDE, _ALIGNED_SIDE) @ waves.T
    change = np.linalg.norm(images[:, 1:], axis=1).sum(axis=0)
    calm = images[:, 0, change <= np.quantile(change, _CALM)]
    contrasts = np.linalg.norm(videos[:, 1:], axis=(1, 2))
    difference = calm[0] * contrasts[1] - calm[1] * contrasts[0]
    distance = np.abs(difference - np.median(difference))
    calm = calm[:, distance <= np.quantile(distance, _UNMARKED)]
    return float(np.vecdot(*_unit(calm - calm.mean(axis=1, keepdims=True))))


def _best_crop(one: np.ndarray, other: np.ndarray) -> tuple[float, np.ndarray, np.ndarray]:
    """Return the highest cosine of two images after any crop, and that crop's maps of their rows and columns."""
    crops, products = _crops()
    energies = _dots(one, products[0, 0], one) * _dots(other, products[1, 1], other)
    cosines = _dots(one, products[0, 1], other) / np.sqrt(energies + 1e-12)
    y, x = np.unravel_index(cosines.argmax(), cosines.shape)
    return cosines[y, x], crops[:, y], crops[:, x]


def _dots(one: np.ndarray, products: np.ndarray, other: np.ndarray) -> np.ndarray:
    """Return the (N, N) dot products of two images after each vertical and horizontal crop, without making these."""
    return np.asarray((one.T @ products @ other).reshape(len(products), -1) @ products.reshape(len(products), -1).T)


def _key(video: np.ndarray) -> np.ndarray:
    """Return a unit vector of the mean frame, of where it changes, and of its two slowest changes."""
    waves = _waves(_centers(), _SIDE)
    motion = np.linalg.norm(waves @ video[1:] @ waves.T, axis=0)
    images = np.stack([video[0], waves.T @ motion @ waves, video[1], video[2]])
    frequencies = np.hypot(*np.indices((_KEY_SIDE, _KEY_SIDE)))
    images = images[:, :_KEY_SIDE, :_KEY_SIDE] * np.sqrt(frequencies)
    odd = np.abs(images[..., 1::2])  # mirroring changes their signs, and nothing else
    images[..., 1::2] = odd - odd.mean(axis=(1, 2), keepdims=True)
    return _unit((_unit(images.reshape(len(images), -1)) * _KEY_WEIGHTS).ravel())


@cache
def _crops() -> tuple[np.ndarray, np.ndarray]:
    """Return (2, N) maps along one side for each way that one clip may be a crop of another, and (2, 2, N) products."""
    start, cut = np.array(list(product(_CROPS, repeat=2))).T
    window = np.sqrt(np.sin(np.pi * _centers()))  # few coefficients say least about the edge of a crop
    parts = _parts(start, 1 - cut, _ALIGNED_SIDE, _SIDE, window)
    parts *= np.sqrt(1 + np.arange(_ALIGNED_SIDE))[:, None]  # or the lowest frequencies would decide alone
    whole = np.broadcast_to(parts[0], parts.shape)
    crops = np.stack([np.concatenate([parts, whole]), np.concatenate([whole, parts])])
    return crops, crops[:, None].mT @ crops


@lru_cache(maxsize=256)
def _trims(first_s: float, second_s: float) -> tuple[np.ndarray, np.ndarray]:
    """Return (2, N) maps onto two clips' common time, for N offsets, and the overlap at each."""
    overlap_s = _MIN_OVERLAP * min(first_s, second_s)
    offsets_s = np.append(np.linspace(overlap_s - second_s, first_s - overlap_s, _OFFSETS), [0, first_s - second_s])
    spans_s = np.stack([np.maximum(offsets_s, 0), np.minimum(offsets_s + second_s, first_s)])
    spans = spans_s / first_s, (spans_s - offsets_s) / second_s
    trims = np.stack([_parts(start, end, _ALIGNED_TIMES, _TIMES) for start, end in spans])
    return trims, (spans_s[1] - spans_s[0]) / max(first_s, second_s)


def _parts(start: np.ndarray, end: np.ndarray, count: int, of_whole: int, window: np.ndarray | int = 1) -> np.ndarray:
    """Return (N, count, of_whole) maps from a signal's coefficients to those of its part between two fractions."""
    places = start[:, None] + (end - start)[:, None] * _centers()
    return np.asarray((_waves(_centers(), count).T * window) @ _waves(places, of_whole) / _SAMPLES, np.float32)


def _transform(edges: np.ndarray, count: int) -> np.ndarray:
    """Return the (count, N) DCT of N cells that lie between these edges, from 0 to 1."""
    widths = np.diff(edges)
    waves = _waves(edges[:-1] + widths / 2, count).T
    return np.asarray(waves * widths * np.sinc(np.arange(count)[:, None] * widths / 2), np.float32)


def _waves(places: np.ndarray, count: int) -> np.ndarray:
    """Return the first `count` orthonormal cosines at places from 0 to 1, along a new last axis."""
    waves = 2**0.5 * np.cos(np.pi * places.astype(np.float32)[..., None] * np.arange(count, dtype=np.float32))
    waves[..., 0] = 1
    return np.asarray(waves)


def _pixel_edges(pixels: int) -> np.ndarray:
    return np.asarray(np.linspace(-_MARGIN, 1 + _MARGIN, pixels + 1).clip(0, 1))


def _centers() -> np.ndarray:
    return (np.arange(_SAMPLES) + 0.5) / _SAMPLES


def _unit(vectors: np.ndarray) -> np.ndarray:
    return np.asarray(vectors / np.sqrt(np.vecdot(vectors, vectors) + 1e-12)[..., None])
