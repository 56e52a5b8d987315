"""Wan's causal video autoencoder, in the form in which the trainer precomputes and checks latents."""

from typing import Any

import torch
from torch import Tensor, nn


class WanAutoencoder(nn.Module):
    """Around diffusers' `AutoencoderKLWan`. Latents are (T, C, h, w), like SVD's."""

    kind = "wan"

    def __init__(self, model: Any) -> None:
        super().__init__()
        self.model = model.requires_grad_(False).eval()
        self.channels: int = model.config.z_dim
        self.factor: int = model.config.scale_factor_spatial
        for name in ("latents_mean", "latents_std"):
            self.register_buffer(name, torch.tensor(model.config[name]).view(-1, 1, 1), persistent=False)

    @torch.no_grad()
    def posterior(self, frames: Tensor) -> tuple[Tensor, Tensor]:
        """Return the mean and log-variance of the latents of one video (T, 3, H, W) on [-1, 1], unscaled."""
        found = self.model.encode(frames.to(self.model.device).transpose(0, 1)[None]).latent_dist
        return found.mean[0].transpose(0, 1).float(), found.logvar[0].transpose(0, 1).float()

    def normalized(self, latents: Tensor) -> Tensor:
        """Return latents (..., C, h, w) as the transformer reads them."""
        return (latents - self.latents_mean) / self.latents_std

    @torch.no_grad()
    def decode(self, latents: Tensor) -> Tensor:
        """Return the frames (T, 3, H, W) of one video's unscaled latents, on the CPU."""
        return self.model.decode(latents.to(self.model.device).transpose(0, 1)[None]).sample[0].transpose(0, 1).cpu()
