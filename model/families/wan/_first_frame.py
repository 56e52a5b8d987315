"""How Wan is told a video's first frame (Wan 2025, arXiv 2503.20314, section 5.1).

The models of 14 B read further channels: a mask, and the latents of a video that is gray after its first frame. That
of Wan 2.1 also reads CLIP's tokens of the frame. The model of 5 B gets the first latent without noise, at time 0.

A photo has nothing left to learn once its only frame is given. So it is trained as a frame that is not given.
"""

from dataclasses import dataclass
from typing import Any

import torch
from PIL import Image
from torch import Tensor

from model.families.wan.autoencoder import WanAutoencoder
from model.families.wan.directory import FRAMES_PER_LATENT

_GRAY = 128


@dataclass
class ImageEncoder:
    """CLIP's vision model, with what prepares its input."""

    processor: Any
    model: Any

    @torch.no_grad()
    def tokens(self, first: Tensor, *, is_given: bool) -> Tensor:
        """Return the last but one hidden state, (tokens, D), of a frame in RGB uint8 (H, W, 3)."""
        pixels = first.cpu() if is_given else torch.full(first.shape, _GRAY, dtype=torch.uint8)
        inputs = self.processor(images=Image.fromarray(pixels.numpy()), return_tensors="pt").to(self.model.device)
        return self.model(**inputs, output_hidden_states=True).hidden_states[-2][0].float()


def condition_latents(autoencoder: WanAutoencoder, first: Tensor, frames: int) -> Tensor:
    """Return the unscaled latents (T, C, h, w) of a video of which only `first`, (3, H, W) on [-1, 1], is known."""
    video = first.new_zeros(frames, *first.shape)
    if frames > 1:
        video[0] = first
    return autoencoder.posterior(video)[0]


def condition_channels(autoencoder: WanAutoencoder, latents: Tensor) -> Tensor:
    """Return the further input channels, (B, T, 4 + C, h, w), for a batch of `condition_latents`."""
    batch, frames, _, height, width = latents.shape
    mask = latents.new_zeros(batch, frames, FRAMES_PER_LATENT, height, width)
    if frames > 1:
        mask[:, 0] = 1
    return torch.cat([mask, autoencoder.normalized(latents)], dim=2)


def times_by_token(time: Tensor, latents: Tensor, patch: tuple[int, ...]) -> Tensor:
    """Return each token's time, (B, tokens), which is 0 in the first frame. `latents` is (B, T, C, h, w)."""
    _, frames, _, height, width = latents.shape
    times = time.view(-1, 1, 1).repeat(1, frames, (height // patch[1]) * (width // patch[2]))
    times[:, 0] = 0
    return times.flatten(1)
