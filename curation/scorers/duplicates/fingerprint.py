"""A perceptual fingerprint of a clip: the low frequencies of its luma in space and time, as a unit vector.

Compression, size, frame rate and brightness hardly change it. It is no embedding: two takes of one scene differ, and so
does a copy that is cropped, mirrored or trimmed by more than a few frames. `signature.py` finds those; fingerprints
compare the clips of releases that had no signatures, and show whether two clips have the same view.
"""

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.duplicates.groups import COPY, SAME, SIZE, STILL
from curation.scorers.overlays.bars import Luma

_SIDE = 32
_MARGIN = 0.03  # left out on every side, where a remainder of a bar would be the strongest edge
_FLAT = 1.0  # levels of contrast below which a frame has nothing to recognise


def fingerprint(frames: Luma) -> NDArray[np.float32]:
    """(SIZE,) of (N, H, W) frames without their bars; zeros for a blank clip, which then matches nothing."""
    y, x = (round(_MARGIN * side) for side in frames.shape[1:])
    frames = frames[:, y : frames.shape[1] - y, x : frames.shape[2] - x]
    small = np.stack([cv2.resize(frame, (_SIDE, _SIDE), interpolation=cv2.INTER_AREA) for frame in frames])
    small = small.astype(np.float32)
    falling = np.cos(np.pi * (np.arange(len(small)) + 0.5) / len(small)).astype(np.float32)
    mean, change = small.mean(axis=0), np.tensordot(falling, small, 1) / len(small)
    if mean.std() < _FLAT:
        return np.zeros(SIZE, np.float32)
    values = np.concatenate([_spectrum(mean, STILL), _spectrum(change, SIZE - STILL)])
    return (values / max(float(np.linalg.norm(values)), 1e-6)).astype(np.float32)


def as_similarity(cosine: NDArray[np.float32]) -> NDArray[np.float32]:
    """Cosines from `SAME` to 1 as scores from `COPY` to 1."""
    return (1 - (1 - cosine) * ((1 - COPY) / (1 - SAME))).astype(np.float32)


def _spectrum(image: np.ndarray, count: int) -> np.ndarray:
    """The lowest DCT coefficients after the mean. Times their frequency, or the few lowest would decide alone."""
    frequency = np.hypot(*np.indices(image.shape)).ravel()
    lowest = np.argsort(frequency, kind="stable")[1 : count + 1]
    return np.asarray(cv2.dct(image).ravel()[lowest] * frequency[lowest])
