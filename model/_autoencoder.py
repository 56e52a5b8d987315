"""What the trainer and the tasks need of an autoencoder. It imports no model, so the engine can use it."""

from typing import Protocol

import torch
from torch import Tensor


class Autoencoder(Protocol):
    """First stage. `factor` is H / h, `channels` the number of latent channels, `kind` the name in clipmill.json."""

    kind: str
    factor: int
    channels: int
    scaling_factor: float

    def encode(self, frames: Tensor, *, sample: bool = False, generator: torch.Generator | None = None) -> Tensor:
        """Frames (N, 3, H, W) on [-1, 1] -> unscaled latents (N, C, h, w): the posterior's mode, or a sample of it."""
        ...

    def decode(self, latents: Tensor, *, num_frames: int = 1) -> Tensor:
        """Unscaled latents (N, C, h, w) -> frames (N, 3, H, W); N is a multiple of num_frames consecutive frames."""
        ...
