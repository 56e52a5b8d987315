"""Wan's causal video autoencoder, in the form in which the trainer precomputes and checks latents."""

from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

_MOST_UNTILED_BYTES = 7.5 * 2**30
"""Tiles cost time and blend their seams, so Wan 2.1's 480p is decoded whole. A card of 24 GB has room for that."""


class _Maps(NamedTuple):
    """How many feature maps of the finest level a pass holds at most, whatever the number of frames."""

    encoding: int
    decoding: int


# Counted on meta tensors of the published autoencoders, in tests/model/families/test_published_sizes.py.
_MAPS, _RESIDUAL_MAPS = _Maps(37, 51), _Maps(46, 86)


class WanAutoencoder(nn.Module):
    """Around diffusers' `AutoencoderKLWan`. Latents are (T, C, h, w), like SVD's."""

    kind = "wan"

    def __init__(self, model: Any) -> None:
        super().__init__()
        self.model = model.requires_grad_(False).eval()
        self.channels: int = model.config.z_dim
        self.factor: int = model.config.scale_factor_spatial
        self._maps = _RESIDUAL_MAPS if model.config.is_residual else _MAPS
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

    def unscaled(self, latents: Tensor) -> Tensor:
        """Undo `normalized`."""
        return latents * self.latents_std + self.latents_mean

    @torch.no_grad()
    def decode(self, latents: Tensor) -> Tensor:
        """Return the frames (T, 3, H, W) of one video's unscaled latents, on the CPU. Large ones come from tiles."""
        height, width = (side * self.factor for side in latents.shape[-2:])
        if self._whole_decoding_bytes(height, width) > _MOST_UNTILED_BYTES:
            self.model.enable_tiling()
        try:
            frames = self.model.decode(latents.to(self.model.device).transpose(0, 1)[None]).sample
        finally:
            self.model.disable_tiling()  # it would change what is encoded too
        return frames[0].transpose(0, 1).cpu()

    def encoding_bytes(self, frames: int, height: int, width: int) -> int:
        """Estimate the working memory of `posterior` in float32, with the frames."""
        working = self._maps.encoding * self._map_bytes(self.model.config.base_dim, height, width)
        return working + _video_bytes(frames, height, width)

    def decoding_bytes(self, frames: int, height: int, width: int) -> int:
        """Estimate the working memory of `decode`, with the frames, which it copies while joining them."""
        working = self._whole_decoding_bytes(height, width)
        if working > _MOST_UNTILED_BYTES:
            working = self._whole_decoding_bytes(self.model.tile_sample_min_height, self.model.tile_sample_min_width)
        return working + 4 * _video_bytes(frames, height, width)

    def _whole_decoding_bytes(self, height: int, width: int) -> int:
        channels = self.model.config.decoder_base_dim or self.model.config.base_dim
        return self._maps.decoding * self._map_bytes(channels, height, width)

    def _map_bytes(self, channels: int, height: int, width: int) -> int:
        patch: int = self.model.config.patch_size or 1
        return channels * (height // patch) * (width // patch) * torch.float32.itemsize


def _video_bytes(frames: int, height: int, width: int) -> int:
    return frames * 3 * height * width * torch.float32.itemsize
