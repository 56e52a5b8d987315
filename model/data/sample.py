"""A training sample, as the data set fills it and the loader hands it over."""

from dataclasses import dataclass, field
from typing import Any

import numpy as np
from torch import Tensor

from model.data.buckets import Bucket

UNSCORED_BUCKET = 127
"""The bucket of clips without a motion score: the one that sampling asks for by default."""


@dataclass
class TrainingSample:
    """One sample as the loader hands it over, before anything is encoded."""

    ordinal: int
    key: str
    shard: str
    fps: float
    motion: float  # score; NaN where there is none
    caption: str
    elevation_deg: float
    frames: np.ndarray | None  # RGB uint8 (T, H, W, 3); None for precomputed latents
    mean: np.ndarray | None = None  # posterior of the latents, float32 (T, C, h, w)
    std: np.ndarray | None = None
    ends: np.ndarray | None = None  # first and last frame beside latents, RGB uint8 (2, H, W, 3)
    replaced: tuple[str, ...] = field(default=())  # messages of the samples that could not be read
    mask: np.ndarray | None = None  # what is not learned from, bool (T, H, W); (T, h, w) beside latents
    first_s: float = 0.0  # time of the first frame in the clip
    crop: tuple[float, float, float, float] | None = None  # see `Frames.crop`; not known of latents
    tensors: dict[str, Tensor] | None = None  # on the training device, in place of the arrays above (transfer.py)
    meta: dict[str, Any] = field(default_factory=dict)  # the clip's json
    source_times_s: np.ndarray | None = None  # of each frame in the source video, (T,); not known of latents
    bucket: Bucket | None = None  # the shape in which it was read
    condition: np.ndarray | None = None  # further latents beside `mean`, see `Family.condition_latents`


def signed(frames: Tensor) -> Tensor:
    """RGB uint8 (T, H, W, 3) -> float32 (T, 3, H, W) on [-1, 1]."""
    return frames.permute(0, 3, 1, 2).float() / 127.5 - 1
