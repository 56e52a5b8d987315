"""How far a set of sampled videos is from a set of real ones, by whatever network is at hand.

FVD needs ten frames and I3D's weights. Else the last frames are compared, by what EfficientNet-Lite0 sees in them,
whose weights come with a package: a Fréchet distance too, but of pictures, blind to motion.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Any

import cv2
import numpy as np
import torch

from curation.weights.compat import ensure_torchvision
from curation.weights.packaged import EFFICIENTNET_LITE0, WeightsUnavailable, read_state
from curation.weights.unfilled import Unfilled
from model._device import default_device
from model.evaluation.errors import EvaluationError
from model.evaluation.fvd import frechet_distance, gather
from model.evaluation.i3d import load_i3d

FVD, FRAMES = "fvd", "frame_distance"
_I3D_FRAMES = 10
_SIDE_PX = 224


def set_distance(real: Sequence[np.ndarray], sampled: Sequence[np.ndarray]) -> tuple[str, float]:
    """The distance of two sets of videos (T, H, W, 3) uint8, and which one it is: FVD or FRAMES; "" where neither
    network is installed, or a set has fewer than two videos."""
    if min(len(real), len(sampled)) < 2:
        return "", 0.0
    if min(len(video) for video in [*real, *sampled]) >= _I3D_FRAMES:
        try:
            network = load_i3d(str(default_device()))
        except EvaluationError:
            pass
        else:
            return FVD, frechet_distance(gather(real, network), gather(sampled, network))
    return _frame_distance(real, sampled)


def _frame_distance(real: Sequence[np.ndarray], sampled: Sequence[np.ndarray]) -> tuple[str, float]:
    try:
        classifier = _classifier()
    except WeightsUnavailable:
        return "", 0.0

    def features(videos: Sequence[np.ndarray]) -> np.ndarray:
        pictures = np.stack(
            [cv2.resize(video[-1], (_SIDE_PX, _SIDE_PX), interpolation=cv2.INTER_AREA) for video in videos]
        )
        with torch.inference_mode():
            seen = classifier((torch.from_numpy(pictures).permute(0, 3, 1, 2).float() - 127) / 128).softmax(1)
        return np.sqrt(seen.numpy())  # so that their distance is Hellinger's

    (mean, apart), (other_mean, other_apart) = (_centred(features(videos)) for videos in (real, sampled))
    # Fewer pictures than classes: the trace of the covariances' root is the sum of these few singular values.
    both = np.linalg.svd(apart @ other_apart.T, compute_uv=False).sum()
    found = ((mean - other_mean) ** 2).sum() + (apart**2).sum() + (other_apart**2).sum() - 2 * both
    return FRAMES, max(float(found), 0.0)


def _centred(features: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Their mean, and what is left, of which the covariance is the product with itself."""
    features = features.astype(np.float64)
    return features.mean(0), (features - features.mean(0)) / np.sqrt(len(features) - 1)


@cache
def _classifier() -> Any:
    """timm's EfficientNet-Lite0. The parameters in the packaged file have other names, but the same order."""
    state = read_state(EFFICIENTNET_LITE0.path())
    ensure_torchvision()
    import timm

    with Unfilled():
        network = timm.create_model("efficientnet_lite0", pretrained=False, bn_eps=1e-3)
    network.load_state_dict(dict(zip(network.state_dict(), state.values(), strict=True)))
    return network.eval()
