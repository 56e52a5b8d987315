"""Images for encoders."""

import torch
from torch import Tensor, nn


def smooth_image(*shape: int, seed: int = 0) -> Tensor:
    noise = torch.randn(shape, generator=torch.Generator().manual_seed(seed))
    return nn.functional.avg_pool2d(noise, 9, 1, 4).mul(4).clamp(-1, 1)
