"""A video's latents in one call."""

from torch import Tensor

from model._autoencoder import Autoencoder


def encode_video(autoencoder: Autoencoder, frames: Tensor, **options) -> Tensor:
    """Frames (B, T, 3, H, W) on [-1, 1] -> scaled latents (B, T, C, h, w). `options` are those of `encode`."""
    latents = autoencoder.encode(frames.flatten(0, 1), **options)
    return latents.unflatten(0, frames.shape[:2]) * autoencoder.scaling_factor
